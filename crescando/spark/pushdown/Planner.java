package crescando;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.lang.ref.*;
import java.util.*;
import java.util.function.Function;
import org.apache.spark.QueryContext;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.AnalysisException;
import org.apache.spark.unsafe.Platform;
import scala.Option;

/** Calls planner.Planner, and reports to it the frames that Spark can no longer read. */
public class Planner {
    /** Garbage is collected after this many new frames, since a store has a limited number of pins. */
    private static final int FRAMES_PER_COLLECTION = 128;

    private final Function python;
    private final ObjectMapper json = new ObjectMapper();
    private final Map frames = new HashMap();  // From a frame's id to a weak reference to Spark's table.
    private final Map readers = new WeakHashMap();
    private int nextCollection = FRAMES_PER_COLLECTION;

    public Planner(Function python) {
        this.python = python;
    }

    /** Sends one of the classes of requests.py, and returns the result. */
    public Object call(String kind, Map fields) {
        Map request = new HashMap(fields);
        request.put("request", kind);
        request.put("parallelism", SparkContext.getOrCreate().defaultParallelism());
        request.put("finished", finishedFrames());
        Map reply;
        try {
            reply = (Map) json.readValue((String) python.apply(json.writeValueAsString(request)), Map.class);
        } catch (java.io.IOException error) {
            throw new IllegalStateException(error);
        }
        if (reply.get("error") != null) {
            Option none = Option.empty();
            Platform.throwException(new AnalysisException(
                (String) reply.get("error"), none, none, none, none,
                scala.collection.immutable.Map$.MODULE$.empty(), new QueryContext[0]));
        }
        return reply.get("result");
    }

    /** Keeps a frame's snapshot as long as a reader, which an RDD can hold after the frame is gone. */
    public synchronized void retain(Object source, Object reader) {
        readers.put(reader, source);
    }

    public synchronized void watch(Object frame, Object source) {
        frames.put(frame, new WeakReference(source));
    }

    private synchronized List finishedFrames() {
        boolean collects = frames.size() >= nextCollection;
        if (collects) System.gc();
        readers.size();  // This removes the entries of collected readers.
        List finished = new ArrayList();
        for (Object frame : frames.keySet().toArray()) {
            if (((Reference) frames.get(frame)).get() == null) {
                frames.remove(frame);
                finished.add(frame);
            }
        }
        if (collects) nextCollection = frames.size() + FRAMES_PER_COLLECTION;
        return finished;
    }
}
