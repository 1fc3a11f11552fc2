package crescando;

import org.apache.spark.sql.catalyst.expressions.SubqueryExpression;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import scala.runtime.AbstractFunction1;
import scala.runtime.AbstractPartialFunction;

/** Replaces the connector's relations in an analyzed plan and its subqueries, always in the same order. */
public abstract class RelationMap extends AbstractFunction1 {
    public abstract LogicalPlan replace(DataSourceV2Relation relation);

    public LogicalPlan in(LogicalPlan plan) {
        if (Frames.isOurs(plan)) return replace((DataSourceV2Relation) plan);
        return (LogicalPlan) ((LogicalPlan) plan.mapChildren(this)).transformExpressions(new Subqueries());
    }

    public Object apply(Object plan) { return in((LogicalPlan) plan); }

    private class Subqueries extends AbstractPartialFunction {
        public boolean isDefinedAt(Object expression) { return expression instanceof SubqueryExpression; }

        public Object apply(Object expression) {
            SubqueryExpression subquery = (SubqueryExpression) expression;
            return subquery.withNewPlan(in((LogicalPlan) subquery.plan()));
        }
    }
}
