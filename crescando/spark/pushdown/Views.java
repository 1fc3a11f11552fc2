package crescando;

import java.util.List;
import org.apache.spark.sql.catalyst.analysis.AnalysisContext;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.catalyst.trees.TreeNodeTag;
import org.apache.spark.sql.classic.Catalog;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.execution.CacheManager;
import org.apache.spark.sql.execution.command.CreateViewCommand;
import org.apache.spark.sql.execution.datasources.CreateTempViewUsing;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;

/**
 * Decides which frames a view means in a statement.
 *
 * A cached view means those of its cache. A view of a frame or of a data source means that of its ViewTable.
 * Spark parses any other view again, so that its catalog tables are the statement's own.
 */
public class Views extends RelationMap {
    /** Marks the views in the plans of existing frames, which Spark analyzes again in each derived frame. */
    private static final TreeNodeTag RESOLVED = new TreeNodeTag("crescando.resolved");

    private static final RelationMap STAND_INS = new RelationMap() {
        public LogicalPlan replace(DataSourceV2Relation relation) { return ViewTable.standIn(relation); }
    };

    private final SparkSession session;

    private Views(SparkSession session) {
        this.session = session;
    }

    /** Makes a new view of a frame keep that frame. */
    public static TreeNode bind(CreateViewCommand command) {
        if (command.originalText().isDefined() || Frames.relations(command.plan()).isEmpty()) return command;
        return Plans.replace(command, command.plan(), STAND_INS.in(command.plan()));
    }

    /** Finishes the analysis of a plan. Two of Spark's commands reveal themselves to no other rule. */
    public static LogicalPlan resolve(SparkSession session, LogicalPlan plan) {
        if (!plan.resolved()) return plan;
        List relations = Frames.relations(plan);
        if (relations.isEmpty()) return plan;
        Frames.noteZones(session, relations);
        if (Frames.isOurs(plan) && isAnalyzedFor(CreateTempViewUsing.class, "run")) return STAND_INS.in(plan);
        LogicalPlan resolved = new Views(session).in(plan);
        if (!(plan instanceof SubqueryAlias) || !isAnalyzedFor(Catalog.class, "refreshTable")) return resolved;
        resolved.refresh();  // This concerns the files that a view reads.
        new Refresh(Frames.relations(resolved)).run(session);
        return new OneRowRelation();  // Spark then has no cache to rebuild.
    }

    /** Returns whether the plan is the subject of a command, and neither a part of it nor a rebuilt cache. */
    private static boolean isAnalyzedFor(Class owner, String method) {
        if (AnalysisContext.get().nestedViewDepth() > 0) return false;
        return Internals.isCalledBy(owner, method) && !Internals.isCalledBy(CacheManager.class, null);
    }

    public LogicalPlan replace(DataSourceV2Relation relation) { return ViewTable.resolve(session, relation); }

    public LogicalPlan in(LogicalPlan plan) {
        LogicalPlan resolved = super.in(plan);
        if (!(plan instanceof View) || plan.getTagValue(RESOLVED).isDefined()) return resolved;
        resolved = Caches.withCachedFrames(session, (View) resolved);
        resolved.setTagValue(RESOLVED, Boolean.TRUE);
        return resolved;
    }
}
