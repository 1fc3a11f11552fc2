package crescando;

import java.util.*;
import org.apache.spark.sql.connector.catalog.SupportsRead;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.connector.expressions.SortOrder;
import org.apache.spark.sql.connector.expressions.aggregate.Aggregation;
import org.apache.spark.sql.connector.expressions.filter.Predicate;
import org.apache.spark.sql.connector.read.*;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;

/** The table of one scan. It collects what Spark offers in a requests.Offer. */
public class StoreTable implements SupportsRead {
    private final Planner planner;
    private final Object source;
    private final StructType schema;
    private final Map frame;

    public StoreTable(Planner planner, Object source, StructType schema, Map frame) {
        this.planner = planner;
        this.source = source;
        this.schema = schema;
        this.frame = frame;
    }

    public String name() { return "crescando"; }

    public StructType schema() { return schema; }

    public Set capabilities() { return Collections.singleton(TableCapability.BATCH_READ); }

    public ScanBuilder newScanBuilder(CaseInsensitiveStringMap options) { return new Builder(); }

    private class Builder implements SupportsPushDownV2Filters, SupportsPushDownRequiredColumns,
            SupportsPushDownLimit, SupportsPushDownTopN, SupportsPushDownAggregates {
        private final Map offer = new HashMap(frame);
        private final List pushed = new ArrayList();
        private Aggregation aggregation;
        private Map groups;

        public Predicate[] pushPredicates(Predicate[] predicates) {
            offer.put("filters", Terms.of(predicates));
            List accepted = (List) plan("filters");
            List remaining = new ArrayList();
            for (int i = 0; i < predicates.length; i++) {
                (Boolean.TRUE.equals(accepted.get(i)) ? pushed : remaining).add(predicates[i]);
            }
            offer.put("filters", Terms.of(pushedPredicates()));
            return (Predicate[]) remaining.toArray(new Predicate[0]);
        }

        public Predicate[] pushedPredicates() { return (Predicate[]) pushed.toArray(new Predicate[0]); }

        public void pruneColumns(StructType required) { offer.put("columns", required.fieldNames()); }

        // Spark still sorts and limits the rows, so the planner is free to ignore both.
        public boolean isPartiallyPushed() { return true; }

        public boolean pushLimit(int limit) { return pushTopN(new SortOrder[0], limit); }

        public boolean pushTopN(SortOrder[] order, int limit) {
            offer.put("order", Terms.of(order));
            offer.put("limit", limit);
            return groups == null;
        }

        // After a refusal, Spark offers sums and counts in place of averages, which would not help.
        public boolean supportCompletePushDown(Aggregation offered) {
            if (aggregation == null) {
                aggregation = offered;
                offer.put("keys", Terms.of(offered.groupByExpressions()));
                offer.put("aggregates", Terms.of(offered.aggregateExpressions()));
                groups = (Map) plan("groups");
            }
            return pushAggregation(offered);
        }

        public boolean pushAggregation(Aggregation offered) { return groups != null && offered == aggregation; }

        public Scan build() {
            Map planned = groups != null ? groups : (Map) plan("rows");
            return new StoreScan(planner, source, planned);
        }

        private Object plan(String step) {
            offer.put("step", step);
            return planner.call("offer", offer);
        }
    }
}
