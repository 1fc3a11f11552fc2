package crescando;

import java.util.*;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.connector.read.ScanBuilder;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.V2TableRefreshUtil;
import org.apache.spark.sql.execution.datasources.v2.python.PythonTable;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;

/** Stands for a frame in the plan that a temporary view stores. A Refresh points it to a newer frame. */
public class ViewTable extends PythonTable {
    private static final Map instances = new WeakHashMap();

    public volatile DataSourceV2Relation frame;

    private ViewTable(DataSourceV2Relation frame) {
        super(Frames.sourceOf(frame.table()), frame.table().name(), frame.table().schema());
        this.frame = frame;
    }

    /** Returns a relation without a name, which Spark would resolve anew, and without options. */
    public static synchronized DataSourceV2Relation standIn(DataSourceV2Relation frame) {
        ViewTable table = new ViewTable(frame);
        // Spark keeps the cache of a view that is replaced with an equal plan.
        for (Object each : all()) {
            if (((ViewTable) each).frame.equals(frame)) table = (ViewTable) each;
        }
        instances.put(table, null);
        Option none = Option.empty();
        return new DataSourceV2Relation(table, frame.output(), none, none, CaseInsensitiveStringMap.empty(), none);
    }

    public static synchronized List all() { return new ArrayList(instances.keySet()); }

    /** Returns the frame for which a relation stands, or else that relation. */
    public static DataSourceV2Relation resolve(SparkSession session, DataSourceV2Relation relation) {
        if (!(relation.table() instanceof ViewTable)) return relation;
        ViewTable table = (ViewTable) relation.table();
        // This fails if a catalog table was dropped or has lost columns. Its schema includes its options.
        DataSourceV2Relation declared = (DataSourceV2Relation) V2TableRefreshUtil.refresh(session, table.frame, false);
        if (!declared.table().schema().equals(table.frame.table().schema())) table.frame = declared;
        DataSourceV2Relation frame = table.frame;
        return (DataSourceV2Relation) Plans.replace(frame, frame.output(), relation.output());
    }

    /** A session without the rules can read a global view. */
    public ScanBuilder newScanBuilder(CaseInsensitiveStringMap options) {
        return super.newScanBuilder(frame.options());
    }
}
