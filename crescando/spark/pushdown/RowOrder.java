package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.expressions.aggregate.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import scala.Option;
import scala.collection.immutable.Nil$;
import scala.runtime.AbstractFunction1;

/**
 * Makes the operators that depend on the order of rows return the same ones in every action.
 *
 * The scans below them read in the order of key_order.py. As a function, this class rewrites the input of
 * each limit to keep that order, so that it does not matter how much of the work the store does.
 */
public class RowOrder extends AbstractFunction1 {
    public static final String ROWS = "rows", ORDER = "order", POSITIONS = "positions";

    private static final Class[] ORDER_FREE = {
        Count.class, Sum.class, Average.class, Min.class, Max.class, CentralMomentAgg.class,
        BitAggregate.class, Covariance.class, PearsonCorrelation.class, PercentileBase.class,
        HyperLogLogPlusPlus.class, BloomFilterAggregate.class
    };

    /** Returns what an operator needs to be reproducible in its input, given what its reader needs. */
    public static String inputNeed(LogicalPlan plan, String need) {
        if (usesPositions(plan)) return POSITIONS;
        if (plan instanceof GlobalLimit || plan instanceof Offset || plan instanceof Tail) return ORDER;
        if (plan instanceof Aggregate) {
            if (need.equals(POSITIONS) && !((Aggregate) plan).groupingExpressions().isEmpty()) return need;
            return isOrderFree(plan) ? ROWS : ORDER;
        }
        boolean usesOrder = plan instanceof LocalLimit || plan instanceof Window;
        return usesOrder && need.equals(ROWS) ? ORDER : need;
    }

    public static List aggregateCalls(LogicalPlan plan) {
        List calls = new ArrayList();
        for (Object each : Plans.list(plan.expressions())) {
            calls.addAll(Plans.find(each, AggregateExpression.class));
        }
        return calls;
    }

    private static boolean usesPositions(LogicalPlan plan) {
        for (Object each : Plans.list(plan.expressions())) {
            if (!((Expression) each).deterministic()) return true;
        }
        return plan instanceof Sample;
    }

    private static boolean isOrderFree(LogicalPlan plan) {
        for (Object call : aggregateCalls(plan)) {
            boolean isKnown = false;
            for (Class kind : ORDER_FREE) {
                isKnown |= kind.isInstance(((AggregateExpression) call).aggregateFunction());
            }
            if (!isKnown) return false;
        }
        return true;
    }

    public Object apply(Object node) {
        LogicalPlan plan = (LogicalPlan) ((LogicalPlan) node).mapChildren(this);
        if (!(plan instanceof GlobalLimit || plan instanceof Offset)) return plan;
        LogicalPlan input = child(plan);
        if (input instanceof LocalLimit) return withChild(plan, withChild(input, sequential(child(input))));
        return input instanceof GlobalLimit || input instanceof Offset ? plan : withChild(plan, sequential(input));
    }

    /** Spark would collect a limit's input with a shuffle, whose blocks arrive in any order. */
    private static LogicalPlan sequential(LogicalPlan input) {
        LogicalPlan ordered = ordered(input, true);
        if (ordered == null) return input;
        LogicalPlan last = ordered instanceof Project ? child(ordered) : ordered;
        if (last instanceof Sort) return ordered;  // Spark merges the first rows of each partition.
        return new Repartition(1, false, ordered);
    }

    /** Returns an equivalent plan whose order is reproducible, or null. A sort would change positions. */
    private static LogicalPlan ordered(LogicalPlan plan, boolean maySort) {
        if (isStoreScan(plan)) return plan;
        if (plan instanceof GlobalLimit || plan instanceof Offset) return readsStore(plan) ? plan : null;
        if (plan instanceof Aggregate) return maySort && readsStore(plan) ? sortedGroups((Aggregate) plan) : null;
        if (plan instanceof Sort) return maySort && ((Sort) plan).global() ? stableSort((Sort) plan) : null;
        boolean keepsOrder = plan instanceof Project || plan instanceof Filter || plan instanceof Sample
            || plan instanceof LocalLimit || plan instanceof Union || plan instanceof Generate
            || plan instanceof BaseEvalPython || plan instanceof MapInArrow || plan instanceof MapInPandas;
        if (!keepsOrder) return null;
        List inputs = new ArrayList();
        for (Object each : Plans.list(plan.children())) {
            LogicalPlan input = ordered((LogicalPlan) each, maySort && !usesPositions(plan));
            if (input == null) return null;
            // Spark recognizes a limited sort below one projection only.
            boolean isRedundant = plan instanceof Project && (each instanceof Sort || each instanceof Aggregate);
            inputs.add(isRedundant ? child(input) : input);
        }
        return (LogicalPlan) plan.withNewChildren(Plans.seq(inputs));
    }

    private static LogicalPlan stableSort(Sort sort) {
        LogicalPlan input = ordered(sort.child(), true);
        if (input == null) return null;
        List order = Plans.list(sort.order());
        if (sort.child() instanceof Aggregate) {
            Sort byKeys = (Sort) child(input);
            order.addAll(Plans.list(byKeys.order()));
            return sorted(sort, order, byKeys.child());
        }
        List columns = Plans.list(input.output());
        addKey(new MonotonicallyIncreasingID(), columns, order);
        return sorted(sort, order, new Project(Plans.seq(columns), input));
    }

    private static LogicalPlan sortedGroups(Aggregate groups) {
        List columns = Plans.list(groups.aggregateExpressions()), order = new ArrayList();
        for (Object key : Plans.list(groups.groupingExpressions())) {
            if (!RowOrdering.isOrderable(((Expression) key).dataType())) return null;
            addKey((Expression) key, columns, order);
        }
        if (order.isEmpty()) return null;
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

    private static boolean readsStore(LogicalPlan plan) {
        for (Object leaf : Plans.list(plan.collectLeaves())) {
            if (isStoreScan(leaf)) return true;
        }
        return false;
    }

    private static boolean isStoreScan(Object plan) {
        return plan instanceof DataSourceV2ScanRelation && ((DataSourceV2ScanRelation) plan).scan() instanceof StoreScan;
    }

    private static LogicalPlan child(LogicalPlan plan) { return (LogicalPlan) plan.children().head(); }

    private static LogicalPlan withChild(LogicalPlan plan, LogicalPlan child) {
        return (LogicalPlan) plan.withNewChildren(Plans.seq(Collections.singletonList(child)));
    }
}
