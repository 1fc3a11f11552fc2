import java.sql.*;

/** Prints what JDBC reports about the schema of test_postgres_catalog.py. Arguments: URL and password. */
public class Metadata {
    static void print(ResultSet rows) throws SQLException {
        ResultSetMetaData columns = rows.getMetaData();
        while (rows.next()) {
            for (int n = 1; n <= columns.getColumnCount(); n++) {
                if (!columns.getColumnLabel(n).equalsIgnoreCase("pages")) {
                    System.out.print(rows.getString(n) + "|");
                }
            }
            System.out.println();
        }
    }

    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0], "crescando", arguments[1])) {
            DatabaseMetaData database = connection.getMetaData();
            print(database.getSchemas());
            print(database.getTables(null, "public", "%", null));
            print(database.getColumns(null, "public", "%", "%"));
            print(database.getPrimaryKeys(null, "public", "book"));
            print(database.getImportedKeys(null, "public", "book"));
            print(database.getExportedKeys(null, "public", "author"));
            print(database.getIndexInfo(null, "public", "book", false, true));
            for (ResultSet types = database.getTypeInfo(); types.next(); ) {
                if (types.getString(1).matches("int8|serial|varchar|numeric|timestamptz|_text")) {
                    System.out.println(types.getString(1) + "|" + types.getInt(2) + "|" + types.getInt(3));
                }
            }
            String query = "SELECT a.*, title AS t, part + 1 FROM author a JOIN book ON author = a.id";
            ResultSetMetaData result = connection.createStatement().executeQuery(query).getMetaData();
            for (int n = 1; n <= result.getColumnCount(); n++) {
                System.out.printf("%s|%s|%s|%d|%d|%b%n", result.getTableName(n), result.getColumnName(n),
                    result.getColumnTypeName(n), result.getPrecision(n), result.isNullable(n),
                    result.isAutoIncrement(n));
            }
        }
    }
}
