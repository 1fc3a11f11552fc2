package crescando;

import java.util.*;
import java.util.function.BiFunction;
import java.util.function.Function;
import org.apache.spark.sql.ExperimentalMethods;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.expressions.aggregate.AggregateExpression;
import org.apache.spark.sql.catalyst.expressions.aggregate.Sum;
import org.apache.spark.sql.catalyst.optimizer.DecimalAggregates;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.catalyst.trees.TreeNodeTag;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.execution.command.CreateViewCommand;
import org.apache.spark.sql.execution.datasources.v2.V2ScanRelationPushDown;
import scala.Option;
import scala.collection.immutable.Nil$;
import scala.runtime.AbstractPartialFunction;

/** Replaces each scan of the Python data source with a StoreTable, and repeats Spark's own pushdown. */
public class ScanRule extends Rule {
    /** Spark repeats a rule until the plan no longer changes. */
    private static final TreeNodeTag REWRITTEN = new TreeNodeTag("crescando.rewritten");

    private Planner planner;
    private Frames frames;
    private Writes writes;
    private boolean sharesOptions;

    /** Adds this rule and its companions to a session. Its clones inherit them. */
    public void install(SparkSession session, BiFunction python, Function varyingInputs, boolean sharesOptions) {
        this.sharesOptions = sharesOptions;
        planner = new Planner(python);
        frames = new Frames(planner);
        writes = new Writes(planner, varyingInputs);
        AnalyzerRules.install(session, planner);
        ExperimentalMethods methods = session.experimental();
        List rules = Plans.list(methods.extraOptimizations()), strategies = Plans.list(methods.extraStrategies());
        rules.add(0, this);
        strategies.add(new ScanStrategy());
        strategies.add(new RefreshStrategy(planner));
        methods.extraOptimizations_$eq(Plans.seq(rules));
        methods.extraStrategies_$eq(Plans.seq(strategies));
    }

    public TreeNode apply(TreeNode node) {
        // Spark first optimizes each subquery alone, but the whole statement shares a snapshot.
        if (node instanceof Subquery || node.getTagValue(REWRITTEN).isDefined()) return node;
        TreeNode plan = rewritten(node);
        if (plan == node) return node;
        plan.setTagValue(REWRITTEN, Boolean.TRUE);
        return plan;
    }

    private TreeNode rewritten(TreeNode node) {
        if (node instanceof CreateViewCommand) return Views.bind((CreateViewCommand) node);
        LogicalPlan plan = (LogicalPlan) writes.apply(node);
        if (sharesOptions) frames.checkSharedOptions(plan);
        return frames.pin(plan) || Limits.readsStore(plan) ? pushedDown(plan) : plan;
    }

    LogicalPlan pushedDown(LogicalPlan plan) {
        LogicalPlan replaced = (LogicalPlan) new Scans(planner).apply(plan);
        if (replaced != plan) {
            replaced = (LogicalPlan) replaced.transformAllExpressions(new DecimalSums());
            replaced = DecimalAggregates.apply(V2ScanRelationPushDown.apply(replaced));
        }
        replaced = (LogicalPlan) replaced.transformUp(new Draws());
        replaced = (LogicalPlan) Limits.reproducible(replaced).transformUp(new RequiredColumns());
        return (LogicalPlan) replaced.transformAllExpressions(new Subqueries());
    }

    private class Subqueries extends AbstractPartialFunction {
        public boolean isDefinedAt(Object expression) { return expression instanceof SubqueryExpression; }

        public Object apply(Object expression) {
            SubqueryExpression subquery = (SubqueryExpression) expression;
            return subquery.withNewPlan(pushedDown((LogicalPlan) subquery.plan()));
        }
    }

    /** Spark declares pushed groups nullable, which invalidates a write that it has already checked. */
    private static class RequiredColumns extends AbstractPartialFunction {
        public boolean isDefinedAt(Object plan) {
            return plan instanceof V2WriteCommand && !((LogicalPlan) plan).resolved();
        }

        public Object apply(Object plan) {
            V2WriteCommand write = (V2WriteCommand) plan;
            List targets = Plans.list(((LogicalPlan) write.table()).output());
            List columns = Plans.list(write.query().output());
            for (int i = 0; i < columns.size(); i++) {
                Attribute column = (Attribute) columns.get(i);
                if (((Attribute) targets.get(i)).nullable()) continue;
                columns.set(i, new Alias(new KnownNotNull(column), column.name(),
                    NamedExpression$.MODULE$.newExprId(), Nil$.MODULE$, Option.empty(), Nil$.MODULE$));
            }
            return write.withNewQuery(new Project(Plans.seq(columns), write.query()));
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
