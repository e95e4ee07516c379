// MinIO's Java SDK, which rejects a response with an element that it does not know.
//
// usage: MinioJava.java ENDPOINT BUCKET

import io.minio.*;
import io.minio.messages.DeleteObject;
import java.io.ByteArrayInputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;

public class MinioJava {
  static final int PART_BYTES = 5 << 20;
  static MinioClient client;
  static String bucket;

  interface Check {
    void run() throws Exception;
  }

  public static void main(String[] arguments) {
    bucket = arguments[1];
    client =
        MinioClient.builder()
            .endpoint(arguments[0])
            .credentials(System.getenv("AWS_ACCESS_KEY_ID"), System.getenv("AWS_SECRET_ACCESS_KEY"))
            .build();
    report("a small object", () -> putAndGet("small", 1000));
    report("a multipart upload returns its ETag", () -> putAndGet("large", 2 * PART_BYTES + 1));
    report("copy and compose return their ETags", MinioJava::copyAndCompose);
    report("a presigned PUT with an unsigned canned ACL", MinioJava::presignedPut);
    report("list and delete", MinioJava::listAndDelete);
    System.out.println("done");
    System.exit(0);
  }

  static void report(String name, Check check) {
    try {
      check.run();
      System.out.println("PASS " + name);
    } catch (Exception error) {
      System.out.println("FAIL " + name + ": " + error.toString().replaceAll("\\s+", " "));
    }
  }

  static void require(boolean holds, String failure) {
    if (!holds) {
      throw new IllegalStateException(failure);
    }
  }

  static StatObjectResponse requireEtag(ObjectWriteResponse written) throws Exception {
    var stored = client.statObject(StatObjectArgs.builder().bucket(bucket).object(written.object()).build());
    require(
        written.etag() != null && stored.etag().equals(written.etag().replace("\"", "")),
        "the write returned the ETag " + written.etag() + ", not " + stored.etag());
    return stored;
  }

  static byte[] get(String key) throws Exception {
    try (var body = client.getObject(GetObjectArgs.builder().bucket(bucket).object(key).build())) {
      return body.readAllBytes();
    }
  }

  static void putAndGet(String key, int length) throws Exception {
    byte[] data = new byte[length];
    new Random(length).nextBytes(data);
    var put = PutObjectArgs.builder().bucket(bucket).object(key).userMetadata(Map.of("kind", "test"));
    var stored = requireEtag(client.putObject(put.stream(new ByteArrayInputStream(data), length, PART_BYTES).build()));
    require(stored.userMetadata().equals(Map.of("kind", "test")), "the metadata is " + stored.userMetadata());
    require(Arrays.equals(get(key), data), "the content differs");
  }

  static void copyAndCompose() throws Exception {
    var source = CopySource.builder().bucket(bucket).object("small").build();
    requireEtag(client.copyObject(CopyObjectArgs.builder().bucket(bucket).object("copy").source(source).build()));
    var parts = new ArrayList<ComposeSource>();
    for (String key : List.of("large", "small")) {
      parts.add(ComposeSource.builder().bucket(bucket).object(key).build());
    }
    var compose = ComposeObjectArgs.builder().bucket(bucket).object("composed").sources(parts).build();
    require(requireEtag(client.composeObject(compose)).size() == 2 * PART_BYTES + 1001, "the size differs");
  }

  static void presignedPut() throws Exception {
    var presign = GetPresignedObjectUrlArgs.builder().method(io.minio.http.Method.PUT);
    var url = URI.create(client.getPresignedObjectUrl(presign.bucket(bucket).object("presigned").build()));
    var request = HttpRequest.newBuilder(url).header("x-amz-acl", "private").PUT(HttpRequest.BodyPublishers.ofString("text"));
    var response = HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
    require(response.statusCode() == 200, response.body());
    require(new String(get("presigned")).equals("text"), "the content differs");
  }

  static List<String> keys() throws Exception {
    var keys = new ArrayList<String>();
    for (var item : client.listObjects(ListObjectsArgs.builder().bucket(bucket).build())) {
      keys.add(item.get().objectName());
    }
    return keys;
  }

  static void listAndDelete() throws Exception {
    require(keys().equals(List.of("composed", "copy", "large", "presigned", "small")), "the keys are " + keys());
    var objects = keys().stream().map(DeleteObject::new).toList();
    var errors = client.removeObjects(RemoveObjectsArgs.builder().bucket(bucket).objects(objects).build());
    require(!errors.iterator().hasNext() && keys().isEmpty(), "objects remain");
  }
}
