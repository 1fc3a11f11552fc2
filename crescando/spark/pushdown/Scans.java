package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.expressions.aggregate.AggregateExpression;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import scala.runtime.AbstractFunction1;

/** Gives each scan in a plan a StoreTable, which declines those offers of Spark that would change the result. */
public class Scans extends AbstractFunction1 {
    private final Planner planner;
    private boolean isJoined = false, allowsAggregates = true, allowsReordering = true;

    public Scans(Planner planner) {
        this.planner = planner;
    }

    public Object apply(Object node) {
        LogicalPlan plan = (LogicalPlan) node;
        if (!(plan instanceof DataSourceV2ScanRelation)) return plan.mapChildren(below(plan));
        DataSourceV2Relation relation = ((DataSourceV2ScanRelation) plan).relation();
        if (!Frames.isOurs(relation)) return plan;
        Map offer = new HashMap();
        offer.put("relation", Frames.describe(relation));
        offer.put("is_joined", isJoined);
        offer.put("allows_aggregates", allowsAggregates);
        offer.put("allows_reordering", allowsReordering);
        Table table = new StoreTable(planner, relation.table(), relation.table().schema(), offer);
        return Plans.replace(Frames.withTable(relation, table), relation.output(), plan.output());
    }

    private Scans below(LogicalPlan plan) {
        Scans input = new Scans(planner);
        input.isJoined = isJoined || plan instanceof Join;
        input.allowsAggregates = plan instanceof Aggregate ? !hasDistinctConstant(plan) : allowsAggregates;
        // Pushed groups and top rows are not at the positions at which Spark would have them.
        input.allowsReordering = plan instanceof GlobalLimit || (allowsReordering && !Plans.usesPositions(plan));
        return input;
    }

    /** Spark offers the distinct count of a constant as count(*). */
    private static boolean hasDistinctConstant(LogicalPlan groups) {
        for (Object expression : Plans.list(groups.expressions())) {
            for (Object each : Plans.find(expression, AggregateExpression.class)) {
                AggregateExpression call = (AggregateExpression) each;
                if (call.isDistinct() && call.aggregateFunction().references().isEmpty()) return true;
            }
        }
        return false;
    }
}
