package crescando;

import java.io.Serializable;
import org.apache.spark.Partition;
import org.apache.spark.rdd.*;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.execution.CoalesceExec;
import org.apache.spark.sql.execution.SparkPlan;
import scala.Option;

/**
 * Concatenates partitions in the order of their indices; Spark's own coalescing orders them by location.
 *
 * Executors lack these classes, so each is serialized as a substitute. Tasks call neither of them.
 */
public class SequentialExec extends CoalesceExec {
    public SequentialExec(int partitions, SparkPlan child) { super(partitions, child); }

    public RDD doExecute() { return child().execute().coalesce(1, false, Option.apply(new InOrder()), null); }

    /** The driver takes rows in the same order, and runs several tasks at a time. */
    public InternalRow[] executeTake(int count) { return child().executeTake(count); }

    public CoalesceExec withNewChildInternal(SparkPlan child) { return new SequentialExec(1, child); }

    public Object writeReplace() { return new CoalesceExec(1, child()); }

    private static class InOrder implements PartitionCoalescer, Serializable {
        public PartitionGroup[] coalesce(int count, RDD input) {
            PartitionGroup all = new PartitionGroup(Option.empty());
            for (Partition each : input.partitions()) {
                all.partitions().addOne(each);
            }
            return new PartitionGroup[] {all};
        }

        public Object writeReplace() { return null; }
    }
}
