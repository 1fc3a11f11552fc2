package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.streaming.StreamingRelationV2;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.runtime.AbstractPartialFunction;

/** Resolves the option where of a streaming read, whose source runs in a process without a session. */
public class ChangeStreams extends AbstractPartialFunction {
    private final Planner planner;

    public ChangeStreams(Planner planner) {
        this.planner = planner;
    }

    public boolean isDefinedAt(Object node) {
        if (!(node instanceof StreamingRelationV2)) return false;
        StreamingRelationV2 stream = (StreamingRelationV2) node;
        return Frames.isOurTable(stream.table()) && stream.extraOptions().containsKey("where")
            && !stream.extraOptions().containsKey("crescando.predicate");
    }

    public Object apply(Object node) {
        StreamingRelationV2 stream = (StreamingRelationV2) node;
        Map request = Collections.singletonMap("given", new HashMap(stream.extraOptions()));
        Map options = (Map) planner.call("resolve_stream", request);
        TreeNode resolved = Plans.replace(stream, stream.extraOptions(), new CaseInsensitiveStringMap(options));
        return Plans.replace(resolved, stream.table(), Frames.newTable(stream.table().schema()));
    }
}
