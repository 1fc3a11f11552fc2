package crescando;

import java.util.*;
import java.util.function.Function;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.write.LogicalWriteInfo;
import org.apache.spark.sql.connector.write.LogicalWriteInfoImpl;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.WriteToDataSourceV2;
import org.apache.spark.sql.execution.datasources.v2.python.*;
import org.apache.spark.sql.execution.streaming.sources.MicroBatchWrite;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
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

    /** Resolves the target of a write to a temporary view, whose WITH clause Spark would discard. */
    public static LogicalPlan withViewOptions(SparkSession session, LogicalPlan insert) {
        Object table = Internals.get(insert, "table");
        if (!(table instanceof UnresolvedRelation)) return insert;
        UnresolvedRelation named = ((UnresolvedRelation) table).clearWritePrivileges();
        if (named.options().isEmpty()) return insert;
        Option view = session.sessionState().catalog().getLocalOrGlobalTempView(named.multipartIdentifier());
        if (view.isEmpty()) return insert;
        LogicalPlan target = (LogicalPlan) view.get();
        while (target instanceof View) {
            target = Caches.rootOf(((View) target).child());
        }
        if (!Frames.isOurs(target)) return insert;
        Object completed = Plans.replace(target, ((DataSourceV2Relation) target).options(), named.options());
        return (LogicalPlan) Plans.replace(insert, table, completed);
    }

    public Object apply(Object node) {
        LogicalPlan plan = (LogicalPlan) node;
        DataSourceV2Relation target = targetOf(plan);
        if (target == null && !isOurSink(plan)) return plan.mapChildren(this);
        PythonWrite write = withOptions(plan, withPredicate(plan, completeOptions(plan, target)));
        if (plan instanceof WriteToDataSourceV2) {
            Object batch = ((WriteToDataSourceV2) plan).batchWrite();
            long epoch = ((Long) Internals.get(batch, "epochId")).longValue();
            return Plans.replace(plan, batch, new MicroBatchWrite(epoch, write.toStreaming()));
        }
        return Plans.replace(plan, Internals.get(plan, "write"), Option.apply(write));
    }

    private Map completeOptions(LogicalPlan plan, DataSourceV2Relation target) {
        Map given = optionsOf(plan);
        scala.collection.Map discarded = (scala.collection.Map) insertOptions.get();
        if (discarded != null) given.putAll(Overwrites.lowerCase(discarded));
        boolean isNamed = target != null
            && (target.identifier().isDefined() || ((V2WriteCommand) plan).table() != target);
        Map options = isNamed ? (Map) planner.call("insert", Frames.request(target, given)) : given;
        boolean mayRepeat = options.containsKey("job") || plan instanceof WriteToDataSourceV2;
        Object inputs = mayRepeat ? varyingInputs.apply(Frames.analyzed(plan)) : "";
        options.put("crescando.varying_inputs", inputs);
        return options;
    }

    /** Resolves the predicate of an overwrite, which the data source could not do without a session. */
    private Map withPredicate(LogicalPlan plan, Map options) {
        LogicalPlan condition = Overwrites.conditionOf(options);
        if (condition == null && !options.containsKey("replace_where")) return options;
        Map request = new HashMap();
        request.put("given", options);
        request.put("schema", infoOf(plan).schema().json());
        request.put("overwrites", overwrites(plan));
        return (Map) planner.call("resolve_write", request, condition);
    }

    private static PythonWrite withOptions(LogicalPlan plan, Map options) {
        LogicalWriteInfo former = infoOf(plan);
        LogicalWriteInfo info = new LogicalWriteInfoImpl(
            former.queryId(), former.schema(), new CaseInsensitiveStringMap(options), Optional.empty(), Optional.empty());
        return new PythonWrite(Frames.newSource(), "crescando", info, overwrites(plan));
    }

    private static boolean overwrites(LogicalPlan plan) {
        return ((Boolean) Internals.get(writeOf(plan), "isTruncate")).booleanValue();
    }

    private static LogicalWriteInfo infoOf(LogicalPlan plan) {
        return (LogicalWriteInfo) Internals.get(writeOf(plan), "info");
    }

    private static Object writeOf(LogicalPlan plan) {
        if (!(plan instanceof WriteToDataSourceV2)) return ((Option) Internals.get(plan, "write")).get();
        return ((MicroBatchWrite) ((WriteToDataSourceV2) plan).batchWrite()).writeSupport();
    }
}
