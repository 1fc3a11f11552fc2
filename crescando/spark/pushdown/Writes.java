package crescando;

import java.util.*;
import java.util.function.Function;
import org.apache.spark.sql.catalyst.analysis.ResolvedIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.connector.write.LogicalWriteInfo;
import org.apache.spark.sql.connector.write.LogicalWriteInfoImpl;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.WriteToDataSourceV2;
import org.apache.spark.sql.execution.datasources.v2.python.*;
import org.apache.spark.sql.execution.streaming.sources.MicroBatchWrite;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;
import scala.runtime.AbstractFunction1;

/** Gives each write in a plan all of its options: those of the declaration, and those that Spark discards. */
public class Writes extends AbstractFunction1 {
    private static final ThreadLocal insertOptions = new ThreadLocal();

    private final Planner planner;
    private final Function varyingInputs;  // See reruns.py.

    /** Holds the options of a DataFrameWriter while scan_rule.py calls its insertInto. */
    public static class InsertInto {
        public void enter(Object writer) {
            insertOptions.set(Internals.get(writer, "extraOptions"));
        }

        public void leave() { insertOptions.remove(); }
    }

    public Writes(Planner planner, Function varyingInputs) {
        this.varyingInputs = varyingInputs;
        this.planner = planner;
    }

    /** Returns the connector's relation that an operator writes, or null. A stream's must have a name. */
    public static DataSourceV2Relation targetOf(LogicalPlan plan) {
        if (plan instanceof AppendData || plan instanceof OverwriteByExpression) {
            Object target = ((V2WriteCommand) plan).table();
            if (!Frames.isOurs(target)) return null;
            return ViewTable.resolve(SparkSession.active(), (DataSourceV2Relation) target);
        }
        if (!(plan instanceof WriteToDataSourceV2)) return null;
        Option sink = ((WriteToDataSourceV2) plan).relation();
        if (sink.isEmpty() || !Frames.isOurs(sink.get())) return null;
        DataSourceV2Relation target = (DataSourceV2Relation) sink.get();
        return target.identifier().isDefined() ? target : null;
    }

    /** Returns whether an operator writes a micro-batch through the connector, with or without a target. */
    private static boolean isOurSink(LogicalPlan plan) {
        if (!(plan instanceof WriteToDataSourceV2)) return false;
        if (!(((WriteToDataSourceV2) plan).batchWrite() instanceof MicroBatchWrite)) return false;
        Object write = writeOf(plan);
        return write instanceof PythonStreamingWrite
            && "crescando".equalsIgnoreCase((String) Internals.get(write, "shortName"));
    }

    /** Returns the options with which an operator that has a target will write. */
    public static Map optionsOf(LogicalPlan plan) { return new HashMap(infoOf(plan).options()); }

    /** Resolves the target of an INSERT into a temporary view, whose WITH clause Spark would discard. */
    public static LogicalPlan withViewOptions(SparkSession session, InsertIntoStatement insert) {
        if (!(insert.table() instanceof UnresolvedRelation)) return insert;
        UnresolvedRelation named = ((UnresolvedRelation) insert.table()).clearWritePrivileges();
        if (named.options().isEmpty()) return insert;
        Option view = session.sessionState().catalog().getLocalOrGlobalTempView(named.multipartIdentifier());
        if (view.isEmpty()) return insert;
        LogicalPlan target = (LogicalPlan) view.get();
        while (target instanceof View) {
            target = Caches.rootOf(((View) target).child());
        }
        if (!Frames.isOurs(target)) return insert;
        Object completed = Plans.replace(target, ((DataSourceV2Relation) target).options(), named.options());
        return (LogicalPlan) Plans.replace(insert, insert.table(), completed);
    }

    public Object apply(Object node) {
        LogicalPlan plan = (LogicalPlan) node;
        if (plan instanceof ReplaceTableAsSelect) checkReplacement((ReplaceTableAsSelect) plan);
        DataSourceV2Relation target = targetOf(plan);
        if (target == null && !isOurSink(plan)) return plan.mapChildren(this);
        PythonWrite write = withOptions(plan, completeOptions(plan, target));
        if (plan instanceof WriteToDataSourceV2) {
            Object batch = ((WriteToDataSourceV2) plan).batchWrite();
            long epoch = ((Long) Internals.get(batch, "epochId")).longValue();
            return Plans.replace(plan, batch, new MicroBatchWrite(epoch, write.toStreaming()));
        }
        return Plans.replace(plan, Internals.get(plan, "write"), Option.apply(write));
    }

    private Map completeOptions(LogicalPlan plan, DataSourceV2Relation target) {
        Map given = optionsOf(plan);
        if (insertOptions.get() != null) given.putAll(lowerCase((scala.collection.Map) insertOptions.get()));
        boolean isNamed = target != null
            && (target.identifier().isDefined() || ((V2WriteCommand) plan).table() != target);
        Map options = isNamed ? (Map) planner.call("insert", request(target, given)) : given;
        boolean mayRepeat = options.containsKey("job") || plan instanceof WriteToDataSourceV2;
        Object inputs = mayRepeat ? varyingInputs.apply(Frames.analyzed(plan)) : "";
        options.put("crescando.varying_inputs", inputs);
        return options;
    }

    /** Spark drops a declaration before it writes the replacement, which would then not know its predicate. */
    private void checkReplacement(ReplaceTableAsSelect command) {
        ResolvedIdentifier name = (ResolvedIdentifier) command.name();
        Map given = lowerCase(command.writeOptions());
        if (!given.containsKey("confirm_overwrite")) return;
        Option none = Option.empty();
        Table table;
        try {
            table = ((TableCatalog) name.catalog()).loadTable(name.identifier());
        } catch (org.apache.spark.sql.catalyst.analysis.NoSuchTableException error) {
            return;
        }
        DataSourceV2Relation declared = DataSourceV2Relation.create(table, none, Option.apply(name.identifier()));
        if (Frames.isOurs(declared)) planner.call("check_replacement", request(declared, given));
    }

    public static Map request(DataSourceV2Relation relation, Map given) {
        Map request = new HashMap();
        request.put("relation", Frames.describe(relation));
        request.put("given", given);
        return request;
    }

    /** A data source keeps the options of its first use, which may have been a read, so this takes a new one. */
    private static PythonWrite withOptions(LogicalPlan plan, Map options) {
        PythonDataSourceV2 source = new PythonDataSourceV2();
        source.setShortName("crescando");
        LogicalWriteInfo former = infoOf(plan);
        LogicalWriteInfo info = new LogicalWriteInfoImpl(
            former.queryId(), former.schema(), new CaseInsensitiveStringMap(options), Optional.empty(), Optional.empty());
        boolean overwrites = ((Boolean) Internals.get(writeOf(plan), "isTruncate")).booleanValue();
        return new PythonWrite(source, "crescando", info, overwrites);
    }

    private static LogicalWriteInfo infoOf(LogicalPlan plan) {
        return (LogicalWriteInfo) Internals.get(writeOf(plan), "info");
    }

    private static Object writeOf(LogicalPlan plan) {
        if (!(plan instanceof WriteToDataSourceV2)) return ((Option) Internals.get(plan, "write")).get();
        return ((MicroBatchWrite) ((WriteToDataSourceV2) plan).batchWrite()).writeSupport();
    }

    private static Map lowerCase(scala.collection.Map options) {
        return new HashMap(new CaseInsensitiveStringMap(CollectionConverters.asJava(options)));
    }
}
