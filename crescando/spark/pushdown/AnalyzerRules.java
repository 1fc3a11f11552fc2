package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.plans.logical.InsertIntoStatement;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.classic.SparkSession;
import scala.collection.immutable.Seq;
import scala.runtime.AbstractFunction1;
import scala.runtime.AbstractPartialFunction;

/** Runs Writes before Spark resolves names, and Views afterwards, in the sessions that have a ScanRule. */
public class AnalyzerRules {
    private static final Map extended = new WeakHashMap();

    /** Extensions reach only later sessions, such as a stream's clone, so the current analyzer is modified. */
    public static synchronized void install(SparkSession session) {
        Caches.hideOutdatedFrames(session);
        Object analyzer = session.sessionState().analyzer();
        append(analyzer, "hintResolutionRules", new BeforeNames(session));
        append(analyzer, "postHocResolutionRules", new AfterNames(session));
        if (extended.put(session.extensions(), Boolean.TRUE) != null) return;
        session.extensions().injectHintResolutionRule(new AbstractFunction1() {
            public Object apply(Object later) { return new BeforeNames((SparkSession) later); }
        });
        session.extensions().injectPostHocResolutionRule(new AbstractFunction1() {
            public Object apply(Object later) { return new AfterNames((SparkSession) later); }
        });
    }

    private static void append(Object analyzer, String field, Rule rule) {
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
                public boolean isDefinedAt(Object node) { return node instanceof InsertIntoStatement; }

                public Object apply(Object node) { return Writes.withViewOptions(session, (InsertIntoStatement) node); }
            });
        }
    }

    private static class AfterNames extends Rule {
        private final SparkSession session;

        AfterNames(SparkSession session) {
            this.session = session;
        }

        public TreeNode apply(TreeNode plan) {
            return hasScanRule(session) ? Views.resolve(session, (LogicalPlan) plan) : plan;
        }
    }
}
