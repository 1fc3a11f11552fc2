package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.execution.CacheManager;
import org.apache.spark.sql.execution.columnar.InMemoryRelation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import scala.Option;
import scala.collection.immutable.Nil$;
import scala.runtime.AbstractFunction1;

/**
 * Makes a limit that Spark evaluates select the same rows as one that the store evaluates.
 *
 * It takes its input's partitions in sequence, a sort's ties in their input order, and groups by their keys.
 */
public class Limits extends AbstractFunction1 {
    private final boolean isLimited;

    private Limits(boolean isLimited) {
        this.isLimited = isLimited;
    }

    public static LogicalPlan reproducible(LogicalPlan plan) {
        // A later query may limit a cached plan.
        return (LogicalPlan) new Limits(Internals.isCalledBy(CacheManager.class, null)).apply(plan);
    }

    /** Returns whether an operator is to be a SequentialExec. */
    public static boolean isSequential(LogicalPlan plan) {
        if (!(plan instanceof Repartition)) return false;
        // Adaptive execution plans it again, after it has replaced the scans with their stages.
        return !((Repartition) plan).shuffle() && ((Repartition) plan).numPartitions() == 1;
    }

    public static boolean readsStore(LogicalPlan plan) {
        for (Object each : Plans.find(plan, LeafNode.class)) {
            if (each instanceof InMemoryRelation) {
                if (readsStore(((InMemoryRelation) each).cacheBuilder().logicalPlan())) return true;
            } else if (each instanceof DataSourceV2ScanRelation) {
                if (((DataSourceV2ScanRelation) each).scan() instanceof StoreScan) return true;
            } else if (Frames.isOurs(each)) {
                return true;
            }
        }
        return false;
    }

    public Object apply(Object node) {
        LogicalPlan plan = (LogicalPlan) node;
        boolean isLimit = plan instanceof GlobalLimit || plan instanceof Offset;
        boolean isSort = plan instanceof Sort && ((Sort) plan).global();
        boolean needsOrder = isLimit || (isLimited && (isSort || plan instanceof Aggregate));
        if (!needsOrder || plan.isStreaming() || !readsStore(plan)) {
            // A sort below a sample would make it differ from the same sample without the limit.
            boolean passesOrder = !(plan instanceof Join || Plans.usesPositions(plan));
            return withoutRedundantProjection(plan, new Limits(isLimited && passesOrder));
        }
        LogicalPlan ordered = (LogicalPlan) plan.mapChildren(new Limits(!(plan instanceof Aggregate)));
        if (isLimit) return withChild(ordered, sequential(child(ordered)));
        return isSort ? stableSort((Sort) ordered) : sortedGroups((Aggregate) ordered);
    }

    /** Spark recognizes a limited sort below one projection only. */
    private static LogicalPlan withoutRedundantProjection(LogicalPlan plan, Limits rewrite) {
        LogicalPlan rewritten = (LogicalPlan) plan.mapChildren(rewrite);
        boolean isAdded =
            plan instanceof Project && child(rewritten) instanceof Project && !(child(plan) instanceof Project);
        return isAdded ? withChild(rewritten, child(child(rewritten))) : rewritten;
    }

    /** Spark would collect a limit's input with a shuffle, whose blocks arrive in any order. */
    private static LogicalPlan sequential(LogicalPlan input) {
        if (input instanceof GlobalLimit || input instanceof Offset) return input;
        if (!(input instanceof LocalLimit)) return new Repartition(1, false, input);
        if (sortOf(child(input)) != null) return input;  // Spark merges the first rows of each partition.
        return withChild(input, new Repartition(1, false, child(input)));
    }

    private static Sort sortOf(LogicalPlan plan) {
        LogicalPlan last = plan instanceof Project ? child(plan) : plan;
        return last instanceof Sort && ((Sort) last).global() ? (Sort) last : null;
    }

    private static LogicalPlan stableSort(Sort sort) {
        List order = Plans.list(sort.order());
        Sort earlier = sortOf(sort.child());
        if (earlier != null && sort.outputSet().subsetOf(earlier.outputSet())) {
            order.addAll(Plans.list(earlier.order()));
            return sorted(sort, order, earlier.child());
        }
        List columns = Plans.list(sort.output());
        addKey(new MonotonicallyIncreasingID(), columns, order);
        return sorted(sort, order, new Project(Plans.seq(columns), sort.child()));
    }

    private static LogicalPlan sortedGroups(Aggregate groups) {
        List columns = Plans.list(groups.aggregateExpressions()), order = new ArrayList();
        for (Object key : Plans.list(groups.groupingExpressions())) {
            if (!RowOrdering.isOrderable(((Expression) key).dataType())) return groups;
            addKey((Expression) key, columns, order);
        }
        if (order.isEmpty()) return groups;
        return sorted(groups, order,
            new Aggregate(groups.groupingExpressions(), Plans.seq(columns), groups.child(), groups.hint()));
    }

    private static void addKey(Expression key, List columns, List order) {
        Alias column = new Alias(
            key, "row_order", NamedExpression$.MODULE$.newExprId(), Nil$.MODULE$, Option.empty(), Nil$.MODULE$);
        columns.add(column);
        order.add(new SortOrder(column.toAttribute(), Ascending$.MODULE$, NullsFirst$.MODULE$, Nil$.MODULE$));
    }

    private static LogicalPlan sorted(LogicalPlan original, List order, LogicalPlan input) {
        return new Project(original.output(), new Sort(Plans.seq(order), true, input, Option.empty()));
    }

    private static LogicalPlan child(LogicalPlan plan) { return (LogicalPlan) plan.children().head(); }

    private static LogicalPlan withChild(LogicalPlan plan, LogicalPlan child) {
        return (LogicalPlan) plan.withNewChildren(Plans.seq(Collections.singletonList(child)));
    }
}
