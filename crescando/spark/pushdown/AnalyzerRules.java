package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.classic.SparkSession;
import scala.collection.immutable.Seq;
import scala.runtime.AbstractFunction1;
import scala.runtime.AbstractPartialFunction;

/** Runs Writes before Spark resolves names, and the other rules afterwards, in the sessions that have a ScanRule. */
public class AnalyzerRules {
    private static final Map extended = new WeakHashMap();

    /** Extensions reach only later sessions, such as a stream's clone, so the current analyzer is modified. */
    public static synchronized void install(SparkSession session, final Planner planner) {
        Caches.hideOutdatedFrames(session);
        Object analyzer = session.sessionState().analyzer();
        append(analyzer, "hintResolutionRules", new BeforeNames(session));
        append(analyzer, "postHocResolutionRules", new AfterNames(session, planner));
        if (extended.put(session.extensions(), Boolean.TRUE) != null) return;
        session.extensions().injectHintResolutionRule(new AbstractFunction1() {
            public Object apply(Object later) { return new BeforeNames((SparkSession) later); }
        });
        session.extensions().injectPostHocResolutionRule(new AbstractFunction1() {
            public Object apply(Object later) { return new AfterNames((SparkSession) later, planner); }
        });
    }

    static synchronized void append(Object analyzer, String field, Rule rule) {
        List rules = Plans.list((Seq) Internals.get(analyzer, field));
        for (Object each : rules) {
            if (each.getClass() == rule.getClass()) return;
        }
        rules.add(rule);
        Internals.set(analyzer, field, Plans.seq(rules));
    }

    static boolean hasScanRule(SparkSession session) {
        return session.experimental().extraOptimizations().mkString().contains("crescando.ScanRule");
    }

    private static class BeforeNames extends Rule {
        final SparkSession session;

        BeforeNames(SparkSession session) {
            this.session = session;
        }

        public TreeNode apply(TreeNode plan) {
            if (!hasScanRule(session)) return plan;
            Caches.hideOutdatedFrames(session);
            return ((LogicalPlan) plan).resolveOperators(new AbstractPartialFunction() {
                public boolean isDefinedAt(Object node) {
                    return node instanceof InsertIntoStatement || node instanceof OverwriteByExpression;
                }

                public Object apply(Object node) { return Writes.withViewOptions(session, (LogicalPlan) node); }
            });
        }
    }

    private static class AfterNames extends Rule {
        private final SparkSession session;
        private final Planner planner;
        private volatile boolean hasCompanion;

        AfterNames(SparkSession session, Planner planner) {
            this.session = session;
            this.planner = planner;
        }

        public TreeNode apply(TreeNode plan) {
            if (!hasScanRule(session)) return plan;
            // Before Spark 4.3, a session with Hive support ignores injected hint rules. A stream analyzes a
            // micro-batch, and thus gets here, before foreachBatch can run a statement in its session.
            if (!hasCompanion) {
                append(session.sessionState().analyzer(), "hintResolutionRules", new BeforeNames(session));
                hasCompanion = true;
            }
            LogicalPlan resolved = ((LogicalPlan) plan).resolveOperators(new Overwrites(planner));
            return Views.resolve(session, resolved.resolveOperators(new ChangeStreams(planner)));
        }
    }
}
