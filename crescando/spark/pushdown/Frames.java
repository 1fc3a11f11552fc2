package crescando;

import java.util.*;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.parser.ParseException;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.SQLExecution;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.python.PythonDataSourceV2;
import org.apache.spark.sql.execution.datasources.v2.python.PythonTable;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;

/** Identifies the frames that a statement reads, and has their snapshots taken together. */
public class Frames {
    private static final Map ids = new WeakHashMap();  // By table, which is new in each frame, and options.
    private static final Map origins = new WeakHashMap();  // Of the tables that have a snapshot.
    private static final Map outdated = new WeakHashMap();
    private static final Map zones = new WeakHashMap();  // By data source.
    private final Planner planner;

    /** Another frame of the same source, with a snapshot of its own. */
    private static class Renewed extends PythonTable {
        Renewed(Table table) { super(sourceOf(table), table.name(), table.schema()); }
    }

    public Frames(Planner planner) {
        this.planner = planner;
    }

    public static Table renewed(Table table) { return new Renewed(table); }

    public static DataSourceV2Relation withTable(DataSourceV2Relation relation, Table table) {
        return (DataSourceV2Relation) Plans.replace(relation, relation.table(), table);
    }

    public static boolean isOurs(Object relation) {
        return relation instanceof DataSourceV2Relation && isOurTable(((DataSourceV2Relation) relation).table());
    }

    public static boolean isOurTable(Table table) {
        return table instanceof PythonTable && table.name().equalsIgnoreCase("crescando");
    }

    /** A data source keeps the options of its first use, so other options need a new one. */
    public static PythonDataSourceV2 newSource() {
        PythonDataSourceV2 source = new PythonDataSourceV2();
        source.setShortName("crescando");
        return source;
    }

    public static Table newTable(StructType schema) { return new PythonTable(newSource(), "crescando", schema); }

    /** Records the zone of new frames. Like a filter, their option where keeps the zone of its analysis. */
    public static synchronized void noteZones(SparkSession session, List relations) {
        for (Object each : relations) {
            Object source = sourceOf(((DataSourceV2Relation) each).table());
            if (!zones.containsKey(source)) zones.put(source, session.sessionState().conf().sessionLocalTimeZone());
        }
    }

    private static synchronized Object zoneOf(Table table) { return zones.getOrDefault(sourceOf(table), ""); }

    /** Pins the frames of a plan; returns false if it scans none. */
    public boolean pin(LogicalPlan plan) {
        List relations = relations(plan);
        if (relations.isEmpty() || Plans.find(plan, DataSourceV2ScanRelation.class).isEmpty()) return false;
        // A later action may need the catalog tables that the optimizer has removed from this one.
        for (Object each : relations(analyzed(plan))) {
            if (((DataSourceV2Relation) each).identifier().isDefined()) relations.add(each);
        }
        List described = new ArrayList();
        for (Object each : relations) {
            described.add(describe((DataSourceV2Relation) each));
            notePinned((DataSourceV2Relation) each);
        }
        List frames = (List) planner.call("pin", Collections.singletonMap("relations", described));
        for (int i = 0; i < frames.size(); i++) {
            planner.watch(frames.get(i), ((DataSourceV2Relation) relations.get(i)).table());
        }
        return true;
    }

    /** Returns what the frames of one catalog table, or those that descend from one load(), have in common. */
    public static Object originOf(DataSourceV2Relation relation) {
        if (relation.identifier().isEmpty()) return sourceOf(relation.table());
        return relation.identifier().get().toString().toLowerCase(Locale.ROOT);
    }

    /** Marks the existing snapshots of some origins, so that no name comes to mean one of them again. */
    public static synchronized void outdate(Set stale) {
        for (Object table : origins.keySet().toArray()) {
            if (stale.contains(origins.get(table))) outdated.put(table, null);
        }
    }

    public static synchronized boolean isOutdated(LogicalPlan plan) {
        for (Object each : relations(plan)) {
            if (outdated.containsKey(((DataSourceV2Relation) each).table())) return true;
        }
        return false;
    }

    private static synchronized void notePinned(DataSourceV2Relation relation) {
        origins.put(relation.table(), originOf(relation));
    }

    /** Validates the options of all scans. Before Spark 4.3, only the SQL still has those of a repeated one. */
    public void checkSharedOptions(LogicalPlan plan) {
        LogicalPlan analyzed = analyzed(plan);
        List written = null;
        for (Object each : relations(analyzed)) {
            DataSourceV2Relation relation = (DataSourceV2Relation) each;
            if (relation.identifier().isEmpty()) continue;
            if (written == null) written = writtenScans(analyzed);
            checkShared(relation, relation.options());
            for (Object other : written) {
                UnresolvedRelation scan = (UnresolvedRelation) other;
                String name = (String) scan.multipartIdentifier().last();
                if (name.equalsIgnoreCase(((Identifier) relation.identifier().get()).name())) {
                    checkShared(relation, scan.options());
                }
            }
        }
    }

    /** Returns the requests.Relation of a scan. */
    public static Map describe(DataSourceV2Relation relation) {
        Table table = relation.table();
        Map described = withOptions(relation, relation.options());
        described.put("zone", zoneOf(table));
        boolean isDeclared = relation.identifier().isDefined();
        if (isDeclared || table instanceof Renewed) described.put("id", idOf(table, relation.options()));
        if (isDeclared) return described;
        PythonDataSourceV2 source = sourceOf(table);
        synchronized (source) {
            described.put("source", source.getOrCreateDataSourceInPython(
                table.name(), relation.options(), Option.apply(table.schema())).dataSource());
        }
        return described;
    }

    /** Returns a request about a write with some options. */
    public static Map request(DataSourceV2Relation relation, Map given) {
        Map request = new HashMap();
        request.put("relation", describe(relation));
        request.put("given", given);
        return request;
    }

    public static Map withOptions(DataSourceV2Relation relation, CaseInsensitiveStringMap options) {
        Map described = new HashMap();
        described.put("schema", relation.table().schema().json());
        described.put("options", new HashMap(options));
        return described;
    }

    private void checkShared(DataSourceV2Relation relation, CaseInsensitiveStringMap options) {
        if (options.isEmpty()) return;
        planner.call("check_shared", Collections.singletonMap("relation", withOptions(relation, options)));
    }

    private static List writtenScans(LogicalPlan plan) {
        Set statements = new HashSet();
        List scans = new ArrayList();
        for (Object each : Plans.find(plan, LogicalPlan.class)) {
            Option sql = ((LogicalPlan) each).origin().sqlText();
            if (sql.isEmpty() || !statements.add(sql.get())) continue;
            try {
                LogicalPlan parsed = SparkSession.active().sessionState().sqlParser().parsePlan((String) sql.get());
                scans.addAll(Plans.find(parsed, UnresolvedRelation.class));
            } catch (ParseException error) {
                continue;  // The node comes from an expression.
            }
        }
        return scans;
    }

    /** Returns the running action's plan before optimization. Outside an action, only this one is known. */
    public static LogicalPlan analyzed(LogicalPlan plan) {
        String id = SparkContext.getOrCreate().getLocalProperty(SQLExecution.EXECUTION_ID_KEY());
        QueryExecution action = id == null ? null : SQLExecution.getQueryExecution(Long.parseLong(id));
        return action == null ? plan : action.analyzed();
    }

    public static List relations(LogicalPlan plan) {
        List relations = new ArrayList();
        for (Object each : Plans.find(plan, LogicalPlan.class)) {
            Object relation = each;
            if (each instanceof DataSourceV2ScanRelation) relation = ((DataSourceV2ScanRelation) each).relation();
            if (isOurs(relation)) relations.add(relation);
        }
        return relations;
    }

    private static synchronized Object idOf(Table table, Map options) {
        if (!ids.containsKey(table)) ids.put(table, new HashMap());
        Map byOptions = (Map) ids.get(table);
        if (!byOptions.containsKey(options)) byOptions.put(options, UUID.randomUUID().toString());
        return byOptions.get(options);
    }

    public static PythonDataSourceV2 sourceOf(Table table) {
        return (PythonDataSourceV2) Internals.get(table, "ds");
    }
}
