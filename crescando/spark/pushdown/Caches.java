package crescando;

import java.lang.reflect.*;
import java.util.*;
import org.apache.spark.sql.catalyst.analysis.RelationCache;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.CacheManager;
import org.apache.spark.sql.execution.CachedData;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import scala.Option;
import scala.collection.immutable.Seq;

/** Finds the caches of views and catalog tables. Any other cache belongs to a frame, and never changes. */
public class Caches {
    /** Returns the CachedData that a name can reach. It reaches a frame's own cache only until a Refresh. */
    public static List named(SparkSession session) {
        List named = new ArrayList();
        for (Object each : Plans.list((Seq) Internals.get(manager(session), "cachedData"))) {
            LogicalPlan root = rootOf(((CachedData) each).plan());
            boolean isTable = Frames.isOurs(root) && ((DataSourceV2Relation) root).identifier().isDefined();
            boolean hasName = ((CachedData) each).cachedRepresentation().cacheBuilder().tableName().isDefined();
            if ((isTable || root instanceof View) && (hasName || !Frames.isOutdated(root))) named.add(each);
        }
        return named;
    }

    /** Spark resolves a table's name to any cached frame of the whole table. This excludes outdated ones. */
    public static void hideOutdatedFrames(SparkSession session) {
        Object resolution = session.sessionState().analyzer().getRelationResolution();
        final Object all = Internals.get(resolution, "sharedRelationCache");
        if (all instanceof Proxy) return;
        // The arguments of the lookup differ between Spark versions.
        InvocationHandler current = new InvocationHandler() {
            public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
                Object found = method.invoke(all, arguments);
                boolean isPlan = found instanceof Option && ((Option) found).isDefined();
                if (isPlan && Frames.isOutdated((LogicalPlan) ((Option) found).get())) return Option.empty();
                return found;
            }
        };
        Class[] kinds = {RelationCache.class};
        Internals.set(resolution, "sharedRelationCache", Proxy.newProxyInstance(kinds[0].getClassLoader(), kinds, current));
    }

    /** Gives a cached view the frames with which it was cached, since Spark finds only an equal plan. */
    public static LogicalPlan withCachedFrames(SparkSession session, View view) {
        for (Object each : named(session)) {
            LogicalPlan root = rootOf(((CachedData) each).plan());
            if (!(root instanceof View) || !isSameView((View) root, view)) continue;
            LogicalPlan candidate = withTables(view, tablesOf(root));
            if (manager(session).lookupCachedData(session, candidate).isDefined()) return candidate;
        }
        return view;
    }

    public static CacheManager manager(SparkSession session) { return session.sharedState().cacheManager(); }

    public static LogicalPlan rootOf(LogicalPlan plan) {
        return plan instanceof SubqueryAlias ? rootOf(((SubqueryAlias) plan).child()) : plan;
    }

    /** Sessions share their caches, and each can have a temporary view of one name. */
    private static boolean isSameView(View first, View second) {
        return first.desc().identifier().equals(second.desc().identifier())
            && first.desc().createTime() == second.desc().createTime();
    }

    private static LinkedList tablesOf(LogicalPlan plan) {
        final LinkedList tables = new LinkedList();
        new RelationMap() {
            public LogicalPlan replace(DataSourceV2Relation relation) {
                tables.add(relation.table());
                return relation;
            }
        }.in(plan);
        return tables;
    }

    private static LogicalPlan withTables(LogicalPlan plan, final LinkedList tables) {
        return new RelationMap() {
            public LogicalPlan replace(DataSourceV2Relation relation) {
                return tables.isEmpty() ? relation : Frames.withTable(relation, (Table) tables.removeFirst());
            }
        }.in(plan);
    }
}
