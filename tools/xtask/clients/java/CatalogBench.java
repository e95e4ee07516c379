// Measures table loads and commits through Iceberg's Java library: the REST catalog and the JDBC catalog by turns.
// Both keep their files in the same server. Each line of output is a row, a column and a rate, separated by tabs.
//
// usage: CatalogBench.java ENDPOINT BUCKET JDBC-URL ROUNDS SECONDS MANY-TABLES

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.IntConsumer;
import org.apache.iceberg.CatalogUtil;
import org.apache.iceberg.Schema;
import org.apache.iceberg.catalog.Catalog;
import org.apache.iceberg.catalog.Namespace;
import org.apache.iceberg.catalog.SupportsNamespaces;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.exceptions.CommitFailedException;
import org.apache.iceberg.types.Types;

public class CatalogBench {
  static final int THREADS = 8;
  static final int FEW_TABLES = 100;
  /** Lets the JVM compile the client's code. */
  static final int WARM_UP_ROUNDS = 2;
  /** Keeps the size of the metadata the same, however many commits a table has had. */
  static final Map<String, String> PROPERTIES = Map.of("write.metadata.previous-versions-max", "1");
  static final Schema SCHEMA =
      new Schema(
          Types.NestedField.required(1, "id", Types.LongType.get()),
          Types.NestedField.optional(2, "text", Types.StringType.get()));
  static final ExecutorService POOL = Executors.newFixedThreadPool(THREADS);

  public static void main(String[] arguments) throws Exception {
    String endpoint = arguments[0];
    String bucket = arguments[1];
    int rounds = Integer.parseInt(arguments[3]);
    double seconds = Double.parseDouble(arguments[4]);
    int many = Integer.parseInt(arguments[5]);
    String credential = System.getenv("AWS_ACCESS_KEY_ID") + ":" + System.getenv("AWS_SECRET_ACCESS_KEY");
    Catalog rest = open(endpoint, Map.of("type", "rest", "uri", endpoint + "/_iceberg", "warehouse", bucket, "credential", credential));
    Catalog jdbc =
        open(endpoint, Map.of("type", "jdbc", "uri", arguments[2], "warehouse", "s3://" + bucket + "/jdbc", "clients", "" + THREADS));
    create(rest, many);
    create(jdbc, FEW_TABLES);
    for (int round = -WARM_UP_ROUNDS; round < rounds; round++) {
      for (boolean commits : new boolean[] {false, true}) {
        for (int tables : new int[] {1, FEW_TABLES, many}) {
          for (Catalog catalog : tables == many ? List.of(rest) : List.of(rest, jdbc)) {
            double rate = measure(seconds, tables, number -> use(catalog, number, commits));
            if (round >= 0) {
              String row = (commits ? "Load and commit, tables: " : "Load, tables: ") + tables;
              System.out.println(row + "\t" + (catalog == rest ? "Basalt" : "JDBC") + "\t" + rate);
            }
          }
        }
      }
    }
    fillCaches(rest, many);
    for (int round = 0; round < rounds; round++) {
      for (int tables : new int[] {FEW_TABLES, many}) {
        double rate = measure(seconds, tables, number -> use(rest, number, false));
        System.out.println("Cached load, tables: " + tables + "\tBasalt\t" + rate);
      }
    }
    System.exit(0);
  }

  /** Each core of the server has its own cache, and a client cannot choose the core. So every thread loads every table. */
  static void fillCaches(Catalog catalog, int tables) throws Exception {
    onAllThreads(
        thread -> {
          for (int number = 0; number < tables; number++) {
            use(catalog, number, false);
          }
        });
  }

  static Catalog open(String endpoint, Map<String, String> own) {
    Map<String, String> properties = new HashMap<>(own);
    properties.put("io-impl", "org.apache.iceberg.aws.s3.S3FileIO");
    properties.put("s3.endpoint", endpoint);
    properties.put("s3.path-style-access", "true");
    Catalog catalog = CatalogUtil.buildIcebergCatalog("bench", properties, null);
    ((SupportsNamespaces) catalog).createNamespace(Namespace.of("bench"));
    return catalog;
  }

  static TableIdentifier name(int number) {
    return TableIdentifier.of("bench", "t" + number);
  }

  static void create(Catalog catalog, int tables) throws Exception {
    onAllThreads(
        thread -> {
          for (int number = thread; number < tables; number += THREADS) {
            catalog.buildTable(name(number), SCHEMA).withProperties(PROPERTIES).create();
          }
        });
  }

  static void use(Catalog catalog, int number, boolean commits) {
    var table = catalog.loadTable(name(number));
    if (commits) {
      table.updateProperties().set("value", "" + ThreadLocalRandom.current().nextLong()).commit();
    }
  }

  /** The operations that succeed per second, on tables that are chosen at random. */
  static double measure(double seconds, int tables, IntConsumer operation) throws Exception {
    long end = System.nanoTime() + (long) (seconds * 1e9);
    long[] done = new long[THREADS];
    onAllThreads(
        thread -> {
          while (System.nanoTime() < end) {
            try {
              operation.accept(ThreadLocalRandom.current().nextInt(tables));
              done[thread] += System.nanoTime() < end ? 1 : 0;
            } catch (CommitFailedException lostEveryRace) {
              // It does not count.
            }
          }
        });
    return java.util.Arrays.stream(done).sum() / seconds;
  }

  static void onAllThreads(IntConsumer work) throws Exception {
    List<Callable<Object>> tasks = new ArrayList<>();
    for (int thread = 0; thread < THREADS; thread++) {
      int number = thread;
      tasks.add(Executors.callable(() -> work.accept(number)));
    }
    for (var task : POOL.invokeAll(tasks)) {
      task.get();
    }
  }
}
