package crescando;

import java.lang.reflect.Field;
import java.util.*;
import java.util.function.Function;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.MakeDecimal;
import org.apache.spark.sql.catalyst.expressions.SubqueryExpression;
import org.apache.spark.sql.catalyst.expressions.UnscaledValue;
import org.apache.spark.sql.catalyst.expressions.aggregate.AggregateExpression;
import org.apache.spark.sql.catalyst.expressions.aggregate.Sum;
import org.apache.spark.sql.catalyst.optimizer.DecimalAggregates;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Sample;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.V2ScanRelationPushDown;
import org.apache.spark.sql.execution.datasources.v2.python.PythonDataSourceV2;
import org.apache.spark.sql.execution.datasources.v2.python.PythonTable;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
import scala.runtime.AbstractFunction1;
import scala.runtime.AbstractPartialFunction;

/** Replaces each scan of the Python data source with a StoreTable, and repeats Spark's own pushdown. */
public class ScanRule extends Rule {
    private static final String OWN_SOURCE = "crescando.own_source";  // See catalog.OWN_SOURCE.

    // One data source per catalog table and options, so that a frame keeps its snapshot across actions.
    private final Map ownSources = new WeakHashMap();
    private final Field sourceField;
    private Planner planner;

    public ScanRule() throws NoSuchFieldException {
        sourceField = PythonTable.class.getDeclaredField("ds");
        sourceField.setAccessible(true);
    }

    public void connect(Function python) { planner = new Planner(python); }

    public TreeNode apply(TreeNode node) {
        LogicalPlan plan = (LogicalPlan) node;
        LogicalPlan replaced = (LogicalPlan) new Scans(false).apply(plan);
        if (replaced == plan) return plan;
        replaced = (LogicalPlan) replaced.transformAllExpressions(new DecimalSums());
        replaced = DecimalAggregates.apply(V2ScanRelationPushDown.apply(replaced));
        return (TreeNode) replaced.transformAllExpressions(new Subqueries());
    }

    private class Scans extends AbstractFunction1 {
        private final boolean keepsLayout;

        Scans(boolean keepsLayout) { this.keepsLayout = keepsLayout; }

        public Object apply(Object node) {
            LogicalPlan plan = (LogicalPlan) node;
            if (!(plan instanceof DataSourceV2ScanRelation)) {
                return plan.mapChildren(ScanRule.this.new Scans(keepsLayout || dependsOnLayout(plan)));
            }
            DataSourceV2Relation relation = ((DataSourceV2ScanRelation) plan).relation();
            Table table = relation.table();
            if (!(table instanceof PythonTable) || !table.name().equalsIgnoreCase("crescando")) return plan;
            TreeNode replaced = replace(relation, table, storeTable(relation, keepsLayout));
            return replace(replaced, relation.output(), plan.output());
        }
    }

    /** Spark copies scans into runtime filters after it has optimized the other subqueries. */
    private class Subqueries extends AbstractPartialFunction {
        public boolean isDefinedAt(Object expression) { return expression instanceof SubqueryExpression; }

        public Object apply(Object expression) {
            SubqueryExpression subquery = (SubqueryExpression) expression;
            return subquery.withNewPlan((LogicalPlan) ScanRule.this.apply((TreeNode) subquery.plan()));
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
            Expression restored = (Expression) replace(made.child(), sum, replace(sum, unscaled, unscaled.child()));
            return restored.dataType().equals(made.dataType()) ? restored : made;
        }
    }

    /** Returns whether an operator's result depends on the partition and position of each row. */
    static boolean dependsOnLayout(LogicalPlan plan) {
        for (scala.collection.Iterator each = plan.expressions().iterator(); each.hasNext();) {
            if (!((Expression) each.next()).deterministic()) return true;
        }
        return plan instanceof Sample;
    }

    Table storeTable(DataSourceV2Relation relation, boolean keepsLayout) {
        Table table = relation.table();
        Map options = new HashMap(relation.options().asCaseSensitiveMap());
        // Spark has one data source for all scans of a catalog table, with the options of the first.
        boolean needsOwnSource = relation.identifier().isDefined() && !options.isEmpty();
        if (needsOwnSource) options.put(OWN_SOURCE, "true");
        PythonDataSourceV2 source = needsOwnSource ? ownSource(table, options) : sourceOf(table);
        Map frame = new HashMap();
        synchronized (source) {
            frame.put("source", source.getOrCreateDataSourceInPython(
                table.name(), new CaseInsensitiveStringMap(options), Option.apply(table.schema())).dataSource());
        }
        frame.put("schema", table.schema().json());
        frame.put("parallelism", SparkContext.getOrCreate().defaultParallelism());
        frame.put("keeps_layout", keepsLayout);
        return new StoreTable(planner, source, table.schema(), frame);
    }

    private PythonDataSourceV2 sourceOf(Table table) {
        try {
            return (PythonDataSourceV2) sourceField.get(table);
        } catch (IllegalAccessException error) {
            throw new IllegalStateException(error);
        }
    }

    private synchronized PythonDataSourceV2 ownSource(Table table, Map options) {
        if (!ownSources.containsKey(table)) ownSources.put(table, new HashMap());
        Map byOptions = (Map) ownSources.get(table);
        if (!byOptions.containsKey(options)) {
            PythonDataSourceV2 source = new PythonDataSourceV2();
            source.setShortName(table.name());
            byOptions.put(options, source);
        }
        return (PythonDataSourceV2) byOptions.get(options);
    }

    // The nodes' constructors differ between Spark versions.
    static TreeNode replace(TreeNode node, Object old, Object value) {
        scala.Product fields = (scala.Product) node;
        Object[] arguments = new Object[fields.productArity()];
        for (int i = 0; i < arguments.length; i++) {
            arguments[i] = fields.productElement(i) == old ? value : fields.productElement(i);
        }
        return node.makeCopy(arguments);
    }
}
