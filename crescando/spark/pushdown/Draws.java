package crescando;

import org.apache.spark.sql.catalyst.expressions.And;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import scala.runtime.AbstractPartialFunction;

/**
 * Makes a filter such as "rand(1) < 0.5 AND id > 7" draw only for the rows that pass its other conditions.
 *
 * Spark does that directly above a scan, but not above the cache of one.
 */
public class Draws extends AbstractPartialFunction {
    public boolean isDefinedAt(Object plan) {
        return plan instanceof Filter && Plans.usesPositions((Filter) plan) && Limits.readsStore((Filter) plan);
    }

    public Object apply(Object plan) {
        Filter filter = (Filter) plan;
        Expression certain = conjuncts(filter.condition(), true);
        if (certain == null) return filter;
        return new Filter(conjuncts(filter.condition(), false), new Filter(certain, filter.child()));
    }

    /** Returns the conjunction of either the deterministic conditions or the others; null if there are none. */
    private static Expression conjuncts(Expression condition, boolean areDeterministic) {
        if (!(condition instanceof And)) return condition.deterministic() == areDeterministic ? condition : null;
        Expression left = conjuncts(((And) condition).left(), areDeterministic);
        Expression right = conjuncts(((And) condition).right(), areDeterministic);
        if (left == null) return right;
        if (right == null) return left;
        return new And(left, right);
    }
}
