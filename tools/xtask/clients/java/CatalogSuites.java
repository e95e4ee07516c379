// Runs Apache Iceberg's own catalog tests, with SigV4, vended credentials and a new bucket for each test.
//
// usage: CatalogSuites.java ENDPOINT BUCKET short|full

import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.net.URI;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.apache.iceberg.catalog.Catalog;
import org.apache.iceberg.catalog.CatalogTests;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.view.ViewCatalogTests;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.TestInfo;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import software.amazon.awssdk.services.s3.S3Client;

public class CatalogSuites {
  static final String DELEGATION = "header.X-Iceberg-Access-Delegation";
  static final String NO_ROOT = "the paths of the REST API cannot name the empty namespace";

  /** The tests that do not pass, with the reason. Any other that fails or is skipped is a failure. */
  static final Map<String, String> EXCEPTIONS =
      Map.of(
          "testLoadTableWithMissingMetadataFile", "it moves the metadata file on a local file system",
          "createAndDropEmptyNamespace", NO_ROOT,
          "listNamespacesWithEmptyNamespace", NO_ROOT,
          "listTablesInEmptyNamespace", NO_ROOT,
          "listViewsInEmptyNamespace", NO_ROOT,
          "namespacePropertiesOnEmptyNamespace", NO_ROOT);

  static String endpoint;
  static String bucketPrefix;
  static S3Client s3;
  static int buckets;

  public static void main(String[] arguments) throws Exception {
    trustAuthority();
    endpoint = arguments[0];
    bucketPrefix = arguments[1];
    s3 = S3Client.builder().endpointOverride(URI.create(endpoint)).forcePathStyle(true).build();
    var suites =
        LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectClass(Tables.class), DiscoverySelectors.selectClass(Views.class));
    LauncherFactory.create().execute(suites.build(), new Report());
    System.out.println("done");
    System.exit(0);
  }

  static void trustAuthority() throws Exception {
    String authority = System.getenv("AWS_CA_BUNDLE");
    if (authority == null) {
      return;
    }
    KeyStore store = KeyStore.getInstance("JKS");
    store.load(null, null);
    try (var in = new FileInputStream(authority); var out = new FileOutputStream("trust.jks")) {
      store.setCertificateEntry("server", CertificateFactory.getInstance("X.509").generateCertificate(in));
      store.store(out, "no-secrets-inside".toCharArray());
    }
    System.setProperty("javax.net.ssl.trustStore", "trust.jks");
  }

  static String newBucket() {
    String name = bucketPrefix + "-" + ++buckets;
    s3.createBucket(request -> request.bucket(name));
    return name;
  }

  static RESTCatalog connect(String name, String bucket, Map<String, String> more) {
    Map<String, String> properties = new HashMap<>();
    properties.put("uri", endpoint + "/_iceberg");
    properties.put("warehouse", bucket);
    properties.put("rest.auth.type", "sigv4");
    properties.put("rest.auth.sigv4.delegate-auth-type", "none");
    properties.put("rest-page-size", "2");
    properties.put(DELEGATION, "vended-credentials");
    // The suites expect these defaults and overrides, which the client applies.
    properties.put("table-default.default-key1", "catalog-default-key1");
    properties.put("table-default.default-key2", "catalog-default-key2");
    properties.put("table-default.override-key3", "catalog-default-key3");
    properties.put("table-override.override-key3", "catalog-override-key3");
    properties.put("table-override.override-key4", "catalog-override-key4");
    properties.put("view-default.key1", "catalog-default-key1");
    properties.put("view-default.key2", "catalog-default-key2");
    properties.put("view-default.key3", "catalog-default-key3");
    properties.put("view-override.key3", "catalog-override-key3");
    properties.put("view-override.key4", "catalog-override-key4");
    properties.putAll(more);
    RESTCatalog catalog = new RESTCatalog();
    catalog.initialize(name, properties);
    return catalog;
  }

  public static class Tables extends CatalogTests<RESTCatalog> {
    /** These write to a new location before they commit it, which a table's credentials do not allow. */
    private static final Set<String> WITH_OWN_CREDENTIALS =
        Set.of("testCompleteReplaceTransaction()", "testCompleteCreateOrReplaceTransactionReplace()");

    private final String bucket = newBucket();
    private final RESTCatalog catalog;

    Tables(TestInfo test) {
      boolean isOwn = WITH_OWN_CREDENTIALS.contains(test.getDisplayName());
      var own = Map.of(DELEGATION, "", "s3.endpoint", endpoint, "s3.path-style-access", "true");
      catalog = initCatalog("basalt", isOwn ? own : Map.of());
    }

    @AfterEach
    void close() throws Exception {
      catalog.close();
    }

    @Override
    protected RESTCatalog catalog() {
      return catalog;
    }

    @Override
    protected RESTCatalog initCatalog(String name, Map<String, String> more) {
      return connect(name, bucket, more);
    }

    @Override
    protected String baseTableLocation(TableIdentifier table) {
      return "s3://" + bucket + "/chosen/" + table.namespace() + "/" + table.name();
    }

    @Override
    protected boolean requiresNamespaceCreate() {
      return true;
    }

    @Override
    protected boolean supportsNestedNamespaces() {
      return true;
    }

    @Override
    protected boolean supportsServerSideRetry() {
      return true;
    }

    @Override
    protected boolean supportsVariant() {
      return true;
    }
  }

  public static class Views extends ViewCatalogTests<RESTCatalog> {
    private final String bucket = newBucket();
    private final RESTCatalog catalog = connect("basalt", bucket, Map.of());

    @AfterEach
    void close() throws Exception {
      catalog.close();
    }

    @Override
    protected RESTCatalog catalog() {
      return catalog;
    }

    @Override
    protected Catalog tableCatalog() {
      return catalog;
    }

    @Override
    protected String viewLocation(String... paths) {
      return String.join("/", "s3://" + bucket + "/chosen", String.join("/", paths)).replaceAll("/$", "");
    }

    @Override
    protected boolean requiresNamespaceCreate() {
      return true;
    }

    @Override
    protected boolean supportsServerSideRetry() {
      return true;
    }
  }

  static class Report implements TestExecutionListener {
    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
      boolean hasPassed = result.getStatus() == TestExecutionResult.Status.SUCCESSFUL;
      if (!test.isTest() && hasPassed) {
        return;
      }
      String method = test.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : "";
      String name = test.getLegacyReportingName();
      if (hasPassed) {
        System.out.println("PASS " + name);
      } else if (EXCEPTIONS.containsKey(method)) {
        System.out.println("EXCLUDED: " + name + ", because " + EXCEPTIONS.get(method));
      } else {
        String reason = result.getThrowable().map(Throwable::toString).orElse("").replaceAll("\\s+", " ");
        System.out.println("FAIL " + name + ": " + reason.substring(0, Math.min(reason.length(), 600)));
      }
    }
  }
}
