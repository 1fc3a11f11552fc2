package crescando;

import java.util.*;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Sample;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import scala.collection.immutable.Seq;
import scala.jdk.javaapi.CollectionConverters;

/** Inspects and copies Spark's plans and expressions. */
public class Plans {
    public static List list(Seq items) {
        return new ArrayList(CollectionConverters.asJava((scala.collection.Seq) items));
    }

    public static Seq seq(List items) { return CollectionConverters.asScala(items).toList(); }

    /** Returns the nodes of a class in a tree, including its subqueries. */
    public static List find(Object root, Class kind) {
        Set seen = Collections.newSetFromMap(new IdentityHashMap());
        List found = new ArrayList();
        for (LinkedList open = new LinkedList(Collections.singleton(root)); !open.isEmpty();) {
            TreeNode node = (TreeNode) open.removeFirst();
            if (!seen.add(node)) continue;
            if (kind.isInstance(node)) found.add(node);
            open.addAll(list(node.children()));
            open.addAll(list(node.innerChildren()));
        }
        return found;
    }

    /** Returns whether an operator samples, numbers or draws by the position of rows in their partitions. */
    public static boolean usesPositions(LogicalPlan plan) {
        for (Object each : list(plan.expressions())) {
            if (!((Expression) each).deterministic()) return true;
        }
        return plan instanceof Sample;
    }

    /** Returns a node's first field of a class. */
    public static Object fieldOf(Object node, Class kind) {
        scala.Product fields = (scala.Product) node;
        for (int i = 0; i < fields.productArity(); i++) {
            if (kind.isInstance(fields.productElement(i))) return fields.productElement(i);
        }
        throw new IllegalStateException(fields.productPrefix() + " has no " + kind.getName());
    }

    /** Copies a node with one field changed. The constructors differ between Spark versions. */
    public static TreeNode replace(TreeNode node, Object old, Object value) {
        scala.Product fields = (scala.Product) node;
        Object[] arguments = new Object[fields.productArity()];
        for (int i = 0; i < arguments.length; i++) {
            arguments[i] = fields.productElement(i) == old ? value : fields.productElement(i);
        }
        TreeNode copy = node.makeCopy(arguments);
        copy.copyTagsFrom(node);
        return copy;
    }
}
