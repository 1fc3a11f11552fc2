package crescando;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.lang.ref.*;
import java.util.*;
import java.util.function.BiFunction;
import org.apache.spark.QueryContext;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.AnalysisException;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.unsafe.Platform;
import scala.Option;

/** Calls planner.Planner, and reports to it the frames that Spark can no longer read. */
public class Planner {
    /** Garbage is collected after this many new frames, since a store has a limited number of pins. */
    private static final int FRAMES_PER_COLLECTION = 128;

    private final BiFunction python;
    private final ObjectMapper json = new ObjectMapper();
    private final Map frames = new HashMap();  // From a frame's id to a weak reference to Spark's table.
    private final Map readers = new WeakHashMap();
    private int nextCollection = FRAMES_PER_COLLECTION;

    /** The objects that a request concerns, for which JSON has no form. */
    public static class Context {
        private final SparkSession session = SparkSession.active();
        private final Object condition;

        Context(Object condition) {
            this.condition = condition;
        }

        public SparkSession session() { return session; }

        public Object condition() { return condition; }
    }

    public Planner(BiFunction python) {
        this.python = python;
    }

    /** Sends one of the classes of requests.py, and returns the result. */
    public Object call(String kind, Map fields) { return call(kind, fields, null); }

    public Object call(String kind, Map fields, Object condition) {
        Map request = new HashMap(fields);
        request.put("request", kind);
        request.put("parallelism", SparkContext.getOrCreate().defaultParallelism());
        request.put("finished", finishedFrames());
        Map reply;
        try {
            Object encoded = python.apply(json.writeValueAsString(request), new Context(condition));
            reply = (Map) json.readValue((String) encoded, Map.class);
        } catch (java.io.IOException error) {
            throw new IllegalStateException(error);
        }
        if (reply.get("error") != null) refuse((String) reply.get("error"));
        return reply.get("result");
    }

    public static void refuse(String message) {
        Option none = Option.empty();
        Platform.throwException(new AnalysisException(
            message, none, none, none, none, scala.collection.immutable.Map$.MODULE$.empty(), new QueryContext[0]));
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
