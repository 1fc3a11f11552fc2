package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.CacheManager;
import org.apache.spark.sql.execution.CachedData;
import org.apache.spark.sql.execution.columnar.CachedRDDBuilder;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.slf4j.LoggerFactory;

/** Gives new snapshots to the temporary views and named caches of some relations. Frames keep theirs. */
public class Refresh extends RelationMap {
    private final Set stale = new HashSet();
    private final Map successors = new HashMap();  // Names that shared a snapshot share the next one.

    public Refresh(List relations) {
        for (Object each : relations) {
            stale.add(Frames.originOf((DataSourceV2Relation) each));
        }
    }

    public void run(SparkSession session) {
        for (Object each : ViewTable.all()) {
            ViewTable table = (ViewTable) each;
            table.frame = (DataSourceV2Relation) replace(table.frame);
        }
        Frames.outdate(stale);
        List entries = Caches.named(session);
        Collections.reverse(entries);  // The oldest comes first, because later ones may read it.
        for (Object each : entries) {
            CachedData entry = (CachedData) each;
            LogicalPlan renewed = in(entry.plan());
            if (!renewed.fastEquals(entry.plan())) recache(session, entry, renewed);
        }
    }

    public LogicalPlan replace(DataSourceV2Relation relation) {
        if (!stale.contains(Frames.originOf(relation))) return relation;
        Table table = relation.table();
        if (!successors.containsKey(table)) successors.put(table, Frames.renewed(table));
        return Frames.withTable(relation, (Table) successors.get(table));
    }

    private static void recache(SparkSession session, CachedData entry, LogicalPlan renewed) {
        CacheManager caches = Caches.manager(session);
        CachedRDDBuilder former = entry.cachedRepresentation().cacheBuilder();
        try {
            caches.uncacheQuery(session, entry.plan(), false);
            caches.cacheQuery(session, renewed, former.tableName(), former.storageLevel());
        } catch (Exception error) {  // A write that has committed must not fail.
            LoggerFactory.getLogger(Refresh.class).error("dropped the cache " + former.cachedName(), error);
        }
    }
}
