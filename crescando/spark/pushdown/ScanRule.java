package crescando;

import java.util.*;
import java.util.function.Function;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.MakeDecimal;
import org.apache.spark.sql.catalyst.expressions.SubqueryExpression;
import org.apache.spark.sql.catalyst.expressions.UnscaledValue;
import org.apache.spark.sql.catalyst.expressions.aggregate.AggregateExpression;
import org.apache.spark.sql.catalyst.expressions.aggregate.Sum;
import org.apache.spark.sql.catalyst.optimizer.DecimalAggregates;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.V2ScanRelationPushDown;
import org.apache.spark.sql.execution.datasources.v2.V2Writes;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;
import scala.runtime.AbstractFunction1;
import scala.runtime.AbstractPartialFunction;

/** Replaces each scan of the Python data source with a StoreTable, and repeats Spark's own pushdown. */
public class ScanRule extends Rule {
    private Planner planner;
    private Frames frames;
    private boolean sharesOptions;

    public void connect(Function python, boolean sharesOptions) throws NoSuchFieldException {
        this.sharesOptions = sharesOptions;
        planner = new Planner(python);
        frames = new Frames(planner);
    }

    public TreeNode apply(TreeNode node) {
        // Spark first optimizes each subquery alone, but the whole statement shares a snapshot.
        if (node instanceof Subquery) return node;
        LogicalPlan plan = withWriteOptions((LogicalPlan) node);
        if (sharesOptions) frames.checkSharedOptions(plan);
        return frames.pin(plan) ? pushedDown(plan) : plan;
    }

    LogicalPlan pushedDown(LogicalPlan plan) {
        LogicalPlan replaced = (LogicalPlan) new Scans(RowOrder.ROWS, false, true).apply(plan);
        if (replaced != plan) {
            replaced = (LogicalPlan) replaced.transformAllExpressions(new DecimalSums());
            replaced = DecimalAggregates.apply(V2ScanRelationPushDown.apply(replaced));
            replaced = (LogicalPlan) new RowOrder().apply(replaced);
        }
        return (LogicalPlan) replaced.transformAllExpressions(new Subqueries());
    }

    /** Plans a write to a catalog table again, with the declared options, which Spark omits. */
    private LogicalPlan withWriteOptions(LogicalPlan plan) {
        scala.collection.Map own;
        Option write;
        if (plan instanceof AppendData) {
            own = ((AppendData) plan).writeOptions();
            write = ((AppendData) plan).write();
        } else if (plan instanceof OverwriteByExpression) {
            own = ((OverwriteByExpression) plan).writeOptions();
            write = ((OverwriteByExpression) plan).write();
        } else {
            return plan;
        }
        Object target = ((V2WriteCommand) plan).table();
        if (!Frames.isOurs(target) || ((DataSourceV2Relation) target).identifier().isEmpty()) return plan;
        DataSourceV2Relation relation = (DataSourceV2Relation) target;
        CaseInsensitiveStringMap given =
            own.isEmpty() ? relation.options() : new CaseInsensitiveStringMap(CollectionConverters.asJava(own));
        Map request = Collections.singletonMap("relation", Frames.withOptions(relation, given));
        CaseInsensitiveStringMap options = new CaseInsensitiveStringMap((Map) planner.call("insert", request));
        if (options.equals(given)) return plan;
        TreeNode completed = Plans.replace(plan, relation, Plans.replace(relation, relation.options(), options));
        completed = Plans.replace(completed, own, scala.collection.immutable.Map$.MODULE$.empty());
        return V2Writes.apply((LogicalPlan) Plans.replace(completed, write, Option.empty()));
    }

    /** Replaces the scans in a plan. The fields describe the operators above it; see requests.Offer. */
    private class Scans extends AbstractFunction1 {
        private final String need;
        private final boolean isJoined, allowsGroups;

        Scans(String need, boolean isJoined, boolean allowsGroups) {
            this.need = need;
            this.isJoined = isJoined;
            this.allowsGroups = allowsGroups;
        }

        public Object apply(Object node) {
            LogicalPlan plan = (LogicalPlan) node;
            if (!(plan instanceof DataSourceV2ScanRelation)) {
                return plan.mapChildren(ScanRule.this.new Scans(
                    RowOrder.inputNeed(plan, need),
                    isJoined || plan instanceof Join,
                    plan instanceof Aggregate ? !hasDistinctConstant(plan) : allowsGroups));
            }
            DataSourceV2Relation relation = ((DataSourceV2ScanRelation) plan).relation();
            if (!Frames.isOurs(relation)) return plan;
            Map offer = new HashMap();
            offer.put("need", need);
            offer.put("is_joined", isJoined);
            offer.put("allows_groups", allowsGroups);
            TreeNode replaced = Plans.replace(relation, relation.table(), storeTable(relation, offer));
            return Plans.replace(replaced, relation.output(), plan.output());
        }
    }

    Table storeTable(DataSourceV2Relation relation, Map offer) {
        offer.put("relation", frames.describe(relation));
        return new StoreTable(planner, relation.table(), relation.table().schema(), offer);
    }

    /** Spark offers the distinct count of a constant as count(*). */
    static boolean hasDistinctConstant(LogicalPlan groups) {
        for (Object each : RowOrder.aggregateCalls(groups)) {
            AggregateExpression call = (AggregateExpression) each;
            if (call.isDistinct() && call.aggregateFunction().references().isEmpty()) return true;
        }
        return false;
    }

    private class Subqueries extends AbstractPartialFunction {
        public boolean isDefinedAt(Object expression) { return expression instanceof SubqueryExpression; }

        public Object apply(Object expression) {
            SubqueryExpression subquery = (SubqueryExpression) expression;
            return subquery.withNewPlan(pushedDown((LogicalPlan) subquery.plan()));
        }
    }

    /** Undoes DecimalAggregates, whose sums of unscaled values Spark does not offer to a table. */
    private static class DecimalSums extends AbstractPartialFunction {
        public boolean isDefinedAt(Object expression) { return expression instanceof MakeDecimal; }

        public Object apply(Object expression) {
            MakeDecimal made = (MakeDecimal) expression;
            if (!(made.child() instanceof AggregateExpression)) return made;
            Expression sum = ((AggregateExpression) made.child()).aggregateFunction();
            if (!(sum instanceof Sum) || !(((Sum) sum).child() instanceof UnscaledValue)) return made;
            UnscaledValue unscaled = (UnscaledValue) ((Sum) sum).child();
            Expression restored = (Expression)
                Plans.replace(made.child(), sum, Plans.replace(sum, unscaled, unscaled.child()));
            return restored.dataType().equals(made.dataType()) ? restored : made;
        }
    }
}
