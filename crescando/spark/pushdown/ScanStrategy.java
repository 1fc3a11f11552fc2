package crescando;

import java.util.Collections;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.execution.PlanLater;
import org.apache.spark.sql.execution.ProjectExec;
import org.apache.spark.sql.execution.SparkPlan;
import org.apache.spark.sql.execution.SparkStrategy;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Strategy;
import scala.collection.immutable.Nil$;
import scala.collection.immutable.Seq;

/** Plans the operators that ScanRule has added. */
public class ScanStrategy extends SparkStrategy {
    public Seq apply(LogicalPlan plan) {
        if (Limits.isSequential(plan)) {
            SparkPlan input = new PlanLater((LogicalPlan) plan.children().head());
            return Plans.seq(Collections.singletonList(new SequentialExec(1, input)));
        }
        if (!(plan instanceof DataSourceV2ScanRelation)
                || !(((DataSourceV2ScanRelation) plan).scan() instanceof StoreScan)) {
            return Nil$.MODULE$;
        }
        // Omit the projection with which Spark converts a scan's rows, since these are UnsafeRows already.
        Seq planned = new DataSourceV2Strategy(SparkSession.active()).apply(plan);
        return planned.head() instanceof ProjectExec ? ((ProjectExec) planned.head()).children() : planned;
    }
}
