package crescando;

import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.execution.ProjectExec;
import org.apache.spark.sql.execution.SparkStrategy;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Strategy;
import scala.collection.immutable.Nil$;
import scala.collection.immutable.Seq;

/** Omits the projection with which Spark converts a scan's rows. Those of a StoreScan are UnsafeRows already. */
public class ScanStrategy extends SparkStrategy {
    public Seq apply(LogicalPlan plan) {
        if (!(plan instanceof DataSourceV2ScanRelation)
                || !(((DataSourceV2ScanRelation) plan).scan() instanceof StoreScan)) {
            return Nil$.MODULE$;
        }
        Seq planned = new DataSourceV2Strategy(SparkSession.active()).apply(plan);
        return planned.head() instanceof ProjectExec ? ((ProjectExec) planned.head()).children() : planned;
    }
}
