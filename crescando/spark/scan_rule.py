"""An optimizer rule that gives each scan of a catalog table its own options.

Spark creates one Python data source for all of a statement's scans of a table, and for its cached
copy. It receives the options of the first scan only, so Python code cannot even detect the others.
The rule is compiled by Janino, which Spark ships, so that the connector needs no JAR file.
"""

from __future__ import annotations

import logging
from typing import Any

logger = logging.getLogger(__name__)

OWN_SOURCE = "crescando.own_source"
"""The option that marks a data source whose scans all have the same options."""

_NAME = "CrescandoScanOptions"

# Janino supports neither generics nor lambdas.
_SOURCE = """
import java.util.HashMap;
import java.util.Map;
import java.util.WeakHashMap;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.execution.datasources.v2.python.PythonDataSourceV2;
import org.apache.spark.sql.execution.datasources.v2.python.PythonTable;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;

public class $NAME extends Rule {
    // One copy per table and options, so that a frame keeps its snapshot across actions.
    private final Map copies = new WeakHashMap();

    public TreeNode apply(TreeNode plan) {
        if (!(plan instanceof DataSourceV2ScanRelation)) {
            return plan.mapChildren(new scala.runtime.AbstractFunction1() {
                public Object apply(Object child) { return $NAME.this.apply((TreeNode) child); }
            });
        }
        DataSourceV2ScanRelation scan = (DataSourceV2ScanRelation) plan;
        DataSourceV2Relation relation = scan.relation();
        Table table = relation.table();
        if (!(table instanceof PythonTable) || !table.name().equalsIgnoreCase("crescando")
                || relation.identifier().isEmpty() || relation.options().isEmpty()
                || relation.options().containsKey("$OWN_SOURCE")) {
            return plan;
        }
        Map marked = new HashMap(relation.options().asCaseSensitiveMap());
        marked.put("$OWN_SOURCE", "true");
        CaseInsensitiveStringMap options = new CaseInsensitiveStringMap(marked);
        plan = replace(plan, scan.scan(), copy(table, marked).newScanBuilder(options).build());
        return replace(plan, relation, replace(relation, relation.options(), options));
    }

    private synchronized PythonTable copy(Table table, Map options) {
        if (!copies.containsKey(table)) copies.put(table, new HashMap());
        Map byOptions = (Map) copies.get(table);
        if (!byOptions.containsKey(options)) {
            PythonDataSourceV2 source = new PythonDataSourceV2();
            source.setShortName(table.name());
            byOptions.put(options, new PythonTable(source, table.name(), table.schema()));
        }
        return (PythonTable) byOptions.get(options);
    }

    // The nodes' constructors differ between Spark versions.
    private static TreeNode replace(TreeNode node, Object old, Object value) {
        scala.Product fields = (scala.Product) node;
        Object[] arguments = new Object[fields.productArity()];
        for (int i = 0; i < arguments.length; i++) {
            arguments[i] = fields.productElement(i) == old ? value : fields.productElement(i);
        }
        return node.makeCopy(arguments);
    }
}
""".replace("$NAME", _NAME).replace("$OWN_SOURCE", OWN_SOURCE)


def is_spark_4_3() -> bool:
    """Return whether Spark is 4.3 or newer, which per-scan options require.

    Older versions resolve all of a statement's scans of a table with the first one's options, which no
    optimizer rule can undo. They also leave internal column metadata in a frame's schema.
    """
    from pyspark import __version__

    return tuple(int(part) for part in __version__.split(".")[:2]) >= (4, 3)


def install(session: Any) -> None:
    """Add the rule to a session, once, if possible. Without it, `scan_options` refuses what it can detect."""
    if not is_spark_4_3() or not hasattr(session, "_jsparkSession"):  # Spark Connect exposes no JVM.
        return
    from py4j.protocol import Py4JError  # type: ignore[import-untyped]

    experimental = session._jsparkSession.experimental()
    rules = experimental.extraOptimizations().toList()
    if _NAME in rules.mkString():
        return
    try:
        compiler = session._jvm.org.codehaus.janino.SimpleCompiler()
        compiler.setParentClassLoader(experimental.getClass().getClassLoader())
        compiler.cook(_SOURCE)
        rule = compiler.getClassLoader().loadClass(_NAME).newInstance()
    except Py4JError as error:
        logger.warning("scans of catalog tables cannot have options in Spark %s: %s", session.version, error)
        return
    getattr(experimental, "extraOptimizations_$eq")(getattr(rules, "$colon$colon")(rule))
