package crescando;

import java.io.*;
import java.util.*;
import org.apache.arrow.vector.VectorSchemaRoot;
import org.apache.arrow.vector.ipc.ArrowStreamReader;
import org.apache.spark.sql.catalyst.expressions.UnsafeProjection;
import org.apache.spark.sql.catalyst.expressions.UnsafeRow;
import org.apache.spark.sql.connector.read.*;
import org.apache.spark.sql.execution.datasources.v2.python.*;
import org.apache.spark.sql.execution.streaming.runtime.MemoryStreamInputPartition;
import org.apache.spark.sql.execution.streaming.runtime.MemoryStreamReaderFactory$;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.ArrowUtils;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import org.apache.spark.sql.vectorized.*;

/** Runs a planner.PlannedScan: either tasks that carry the rows, or Python tasks that read them. */
public class StoreScan implements SupportsReportStatistics, Statistics, Batch {
    private final Planner planner;
    private final Object source;
    private final Map planned;
    private final StructType schema;
    private final UnsafeRow[] rows;

    public StoreScan(Planner planner, Object source, Map planned) {
        this.planner = planner;
        this.source = source;
        this.planned = planned;
        schema = (StructType) DataType.fromJson((String) planned.get("schema"));
        try {
            rows = planned.get("rows") == null ? null : decodeRows(bytes(planned.get("rows")));
        } catch (IOException error) {
            throw new IllegalStateException(error);
        }
    }

    public StructType readSchema() { return schema; }

    public String description() { return (String) planned.get("description"); }

    public Batch toBatch() { return this; }

    public Statistics estimateStatistics() { return this; }

    public OptionalLong numRows() {
        return rows == null ? estimate("n_rows") : OptionalLong.of(rows.length);
    }

    public OptionalLong sizeInBytes() {
        if (rows == null) return estimate("n_bytes");
        long size = 1;
        for (UnsafeRow row : rows) {
            size += row.getSizeInBytes();
        }
        return OptionalLong.of(size);
    }

    private OptionalLong estimate(String name) {
        Number value = (Number) planned.get(name);
        return value == null ? OptionalLong.empty() : OptionalLong.of(value.longValue());
    }

    public InputPartition[] planInputPartitions() {
        if (rows != null) return carriedPartitions();
        List pickled = (List) planned.get("partitions");
        InputPartition[] partitions = new InputPartition[pickled.size()];
        for (int i = 0; i < partitions.length; i++) {
            partitions[i] = new PythonInputPartition(i, bytes(pickled.get(i)));
        }
        return partitions;
    }

    /** Empty partitions remain, because a partition's index seeds Spark's samples and generated ids. */
    private InputPartition[] carriedPartitions() {
        List sizes = (List) planned.get("sizes");
        InputPartition[] partitions = new InputPartition[sizes.size()];
        int start = 0;
        for (int i = 0; i < partitions.length; i++) {
            int stop = start + ((Number) sizes.get(i)).intValue();
            partitions[i] = new MemoryStreamInputPartition((UnsafeRow[]) Arrays.copyOfRange(rows, start, stop));
            start = stop;
        }
        return partitions;
    }

    public PartitionReaderFactory createReaderFactory() {
        if (rows != null) return MemoryStreamReaderFactory$.MODULE$;
        PythonDataSourceV2 tasks = new PythonDataSourceV2();
        tasks.setShortName("crescando");
        tasks.setReadInfo(new PythonDataSourceReadInfo(bytes(planned.get("function")), null));
        Batch batch = new PythonBatch(tasks, "crescando", schema, CaseInsensitiveStringMap.empty());
        PartitionReaderFactory factory = batch.createReaderFactory();
        planner.retain(source, factory);
        return factory;
    }

    // Spark runs equal scans of one query only once.
    public boolean equals(Object other) {
        return other instanceof StoreScan && planned.equals(((StoreScan) other).planned);
    }

    public int hashCode() { return description().hashCode(); }

    private static byte[] bytes(Object encoded) {
        return Base64.getDecoder().decode((String) encoded);
    }

    private UnsafeRow[] decodeRows(byte[] stream) throws IOException {
        List decoded = new ArrayList();
        UnsafeProjection projection = UnsafeProjection.create(schema);
        ArrowStreamReader reader =
            new ArrowStreamReader(new ByteArrayInputStream(stream), ArrowUtils.rootAllocator());
        try {
            VectorSchemaRoot root = reader.getVectorSchemaRoot();
            while (reader.loadNextBatch()) {
                ColumnVector[] columns = new ColumnVector[schema.length()];
                for (int i = 0; i < columns.length; i++) {
                    columns[i] = new ArrowColumnVector(root.getVector(i));
                }
                ColumnarBatch batch = new ColumnarBatch(columns, root.getRowCount());
                for (int i = 0; i < batch.numRows(); i++) {
                    decoded.add(projection.apply(batch.getRow(i)).copy());
                }
            }
        } finally {
            reader.close();
        }
        return (UnsafeRow[]) decoded.toArray(new UnsafeRow[0]);
    }
}
