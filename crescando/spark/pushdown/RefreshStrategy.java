package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.analysis.ResolvedTable;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.RefreshTable;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.execution.CachedData;
import org.apache.spark.sql.execution.SparkStrategy;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Strategy;
import scala.Function0;
import scala.Option;
import scala.collection.immutable.Nil$;
import scala.collection.immutable.Seq;
import scala.runtime.AbstractFunction0;
import scala.runtime.BoxedUnit;

/** Ends a write or REFRESH TABLE with a Refresh. Spark's own would miss views, and detach frames from caches. */
public class RefreshStrategy extends SparkStrategy {
    private final Planner planner;

    public RefreshStrategy(Planner planner) {
        this.planner = planner;
    }

    public Seq apply(final LogicalPlan plan) {
        final DataSourceV2Relation target =
            plan instanceof RefreshTable ? tableOf((RefreshTable) plan) : Writes.targetOf(plan);
        if (!Frames.isOurs(target)) return Nil$.MODULE$;
        final SparkSession session = SparkSession.active();
        Function0 refresh = new AbstractFunction0() {
            public Object apply() {
                List stale = plan instanceof RefreshTable ? new ArrayList() : cachedScans(session, Writes.optionsOf(plan));
                stale.add(target);
                new Refresh(stale).run(session);
                return BoxedUnit.UNIT;
            }
        };
        TreeNode planned = (TreeNode) new DataSourceV2Strategy(session).apply(plan).head();
        planned = Plans.replace(planned, Plans.fieldOf(planned, Function0.class), refresh);
        return Plans.seq(Collections.singletonList(planned));
    }

    /** Returns the scans of a written table in named caches, by whichever declaration they read it. */
    List cachedScans(SparkSession session, Map options) {
        List scans = new ArrayList();
        for (Object entry : Caches.named(session)) {
            for (Object each : Frames.relations(((CachedData) entry).plan())) {
                Map request = Frames.request((DataSourceV2Relation) each, options);
                if (Boolean.TRUE.equals(planner.call("is_written", request))) scans.add(each);
            }
        }
        return scans;
    }

    private static DataSourceV2Relation tableOf(RefreshTable command) {
        if (!(command.child() instanceof ResolvedTable)) return null;
        ResolvedTable named = (ResolvedTable) command.child();
        return DataSourceV2Relation.create(named.table(), Option.empty(), Option.apply(named.identifier()));
    }
}
