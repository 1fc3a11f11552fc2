package crescando;

import java.util.*;
import org.apache.spark.sql.SaveMode;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.NoSuchTableException;
import org.apache.spark.sql.catalyst.analysis.ResolvedIdentifier;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;
import scala.runtime.AbstractPartialFunction;

/**
 * Turns each form of an overwrite into the only one that Spark allows for a Python data source, which has no
 * condition. Spark checks the form right after the analysis. Writes later adds the condition as an option.
 */
public class Overwrites extends AbstractPartialFunction {
    /** The option whose value is a key of the conditions. */
    public static final String CONDITION = "crescando.condition";

    private static final Map conditions = new WeakHashMap();  // A write's options keep its key alive.

    private final Planner planner;

    /** DataFrameWriter.saveAsTable drops a table of files before any rule runs, so scan_rule.py calls this. */
    public static class SaveAsTable {
        public void check(SparkSession session, Object writer, String name) throws Exception {
            boolean isOurFormat = "crescando".equalsIgnoreCase((String) Internals.get(writer, "source"));
            if (!isOurFormat || Internals.get(writer, "curmode") != SaveMode.Overwrite) return;
            List parts = Plans.list(session.sessionState().sqlParser().parseMultipartIdentifier(name));
            String table = (String) parts.remove(parts.size() - 1);
            Option database = Option.apply(parts.isEmpty() ? null : parts.remove(parts.size() - 1));
            String catalog = parts.isEmpty() ? session.catalog().currentCatalog() : (String) parts.get(0);
            if (!catalog.equalsIgnoreCase("spark_catalog")) return;
            SessionCatalog tables = session.sessionState().catalog();
            TableIdentifier identifier = new TableIdentifier(table, database);
            if (!tables.tableExists(identifier)) return;
            if (!isOurProvider(tables.getTableMetadata(identifier).provider())) refuseDrop(name);
        }
    }

    public Overwrites(Planner planner) {
        this.planner = planner;
    }

    /** Returns a Filter with the condition of a write that has these options, or null. */
    public static synchronized LogicalPlan conditionOf(Map options) {
        return (LogicalPlan) conditions.get(options.get(CONDITION));
    }

    private static synchronized String keyOf(LogicalPlan filter) {
        String key = UUID.randomUUID().toString();
        conditions.put(key, filter);
        return key;
    }

    public boolean isDefinedAt(Object node) {
        if (node instanceof ReplaceTableAsSelect) return ((LogicalPlan) node).resolved();
        boolean isPartial = node instanceof OverwritePartitionsDynamic || (node instanceof OverwriteByExpression
            && !((OverwriteByExpression) node).deleteExpr().equals(Literal.TrueLiteral()));
        return isPartial && ((LogicalPlan) node).resolved() && Frames.isOurs(((V2WriteCommand) node).table());
    }

    public Object apply(Object node) {
        if (node instanceof ReplaceTableAsSelect) return keepingDeclaration((ReplaceTableAsSelect) node);
        V2WriteCommand write = (V2WriteCommand) node;
        DataSourceV2Relation target = (DataSourceV2Relation) write.table();
        Map options = new HashMap(target.options());
        options.putAll(lowerCase((scala.collection.Map) Internals.get(write, "writeOptions")));
        // A table has no partitions in Spark, so a dynamic overwrite is an ordinary one.
        if (node instanceof OverwriteByExpression) {
            options.put(CONDITION, keyOf(new Filter(((OverwriteByExpression) node).deleteExpr(), target)));
        }
        return overwrite(target, write.query(), options);
    }

    /** Spark would drop the table before it writes, and then create an entry without the options. */
    private LogicalPlan keepingDeclaration(ReplaceTableAsSelect command) {
        ResolvedIdentifier name = (ResolvedIdentifier) command.name();
        if (!isOurProvider(command.tableSpec().provider())) return command;
        Table table;
        try {
            table = ((TableCatalog) name.catalog()).loadTable(name.identifier());
        } catch (NoSuchTableException error) {
            return command;
        }
        Option none = Option.empty();
        DataSourceV2Relation declared = DataSourceV2Relation.create(table, none, Option.apply(name.identifier()));
        if (!Frames.isOurs(declared)) refuseDrop(name.identifier());
        Map given = lowerCase(command.writeOptions());
        Map options = (Map) planner.call("replace_table", Frames.request(declared, given));
        Table written = Frames.newTable(command.query().schema());
        return overwrite(DataSourceV2Relation.create(written, none, none), command.query(), options);
    }

    static boolean isOurProvider(Option provider) {
        return provider.isDefined() && "crescando".equalsIgnoreCase((String) provider.get());
    }

    static void refuseDrop(Object name) {
        Planner.refuse("crescando.errors.SpecError: the write would drop " + name
            + ", which is a table of another format: write with save(), or drop that table first");
    }

    /** Spark requires a write and its relation to have the same options. */
    private static LogicalPlan overwrite(DataSourceV2Relation target, LogicalPlan query, Map options) {
        Object relation = Plans.replace(target, target.options(), new CaseInsensitiveStringMap(options));
        Object[] arguments = {
            relation, query, Literal.TrueLiteral(),
            scala.collection.immutable.Map$.MODULE$.from(CollectionConverters.asScala(options)), Boolean.FALSE};
        return (LogicalPlan) Internals.callStatic(OverwriteByExpression.class, "byPosition", arguments);
    }

    public static Map lowerCase(scala.collection.Map options) {
        return new HashMap(new CaseInsensitiveStringMap(CollectionConverters.asJava(options)));
    }
}
