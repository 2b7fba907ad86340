import org.apache.spark.sql.SparkSession;

/** Runs each argument as a Spark SQL statement. Settings come from system properties. */
public class RunSql {
    public static void main(String[] statements) {
        SparkSession spark = SparkSession.builder().getOrCreate();
        for (String statement : statements) {
            spark.sql(statement);
        }
        spark.stop();
    }
}
