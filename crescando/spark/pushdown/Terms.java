package crescando;

import java.util.*;
import org.apache.spark.sql.connector.expressions.*;
import org.apache.spark.sql.connector.expressions.aggregate.*;
import org.apache.spark.sql.types.Decimal;
import org.apache.spark.unsafe.types.UTF8String;

/** Converts Spark's connector expressions to the JSON form of translation.Term. */
public class Terms {
    /** Anything deeper stays in Spark, because both JSON libraries limit the depth. */
    private static final int DEPTH_MAX = 100;

    public static List of(Expression[] expressions) { return of(expressions, 0); }

    private static List of(Expression[] expressions, int depth) {
        List terms = new ArrayList();
        for (Expression each : expressions) {
            terms.add(depth < DEPTH_MAX ? term(each, depth) : Collections.singletonMap("op", "unknown"));
        }
        return terms;
    }

    private static Map term(Expression expression, int depth) {
        Map term = new HashMap();
        term.put("op", operator(expression));
        term.put("args", of(expression.children(), depth + 1));
        if (expression instanceof Literal) {
            term.put("type", ((Literal) expression).dataType().json());
            term.put("value", spelling(((Literal) expression).value()));
        } else if (expression instanceof NamedReference) {
            term.put("value", ((NamedReference) expression).fieldNames()[0]);
        } else if (expression instanceof Cast) {
            term.put("type", ((Cast) expression).dataType().json());
        } else if (expression instanceof Extract) {
            term.put("value", ((Extract) expression).field());
        } else if (expression instanceof SortOrder) {
            term.put("value", ((SortOrder) expression).nullOrdering().name());
        }
        return term;
    }

    private static String operator(Expression expression) {
        if (expression instanceof Literal) return "literal";
        if (expression instanceof NamedReference) {
            return ((NamedReference) expression).fieldNames().length == 1 ? "column" : "field";
        }
        if (expression instanceof GeneralScalarExpression) return ((GeneralScalarExpression) expression).name();
        if (expression instanceof SortOrder) return ((SortOrder) expression).direction().name();
        if (expression instanceof Cast) return "cast";
        if (expression instanceof Extract) return "extract";
        if (expression instanceof CountStar) return "count";
        if (expression instanceof Count) return ((Count) expression).isDistinct() ? "count_distinct" : "count";
        if (expression instanceof Sum) return ((Sum) expression).isDistinct() ? "sum_distinct" : "sum";
        if (expression instanceof Avg) return ((Avg) expression).isDistinct() ? "avg_distinct" : "avg";
        if (expression instanceof Min) return "min";
        if (expression instanceof Max) return "max";
        return "unknown";
    }

    /** Returns an exact spelling. Strings are sent as bytes, because Spark's need not be valid UTF-8. */
    private static String spelling(Object value) {
        if (value == null) return null;
        if (value instanceof UTF8String) return spelling(((UTF8String) value).getBytes());
        if (value instanceof byte[]) return Base64.getEncoder().encodeToString((byte[]) value);
        if (value instanceof Decimal) return ((Decimal) value).toJavaBigDecimal().toPlainString();
        if (value instanceof Float || value instanceof Double) {
            return Double.toHexString(((Number) value).doubleValue());
        }
        return value.toString();
    }
}
