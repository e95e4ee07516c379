// The lines that connect each client to a bucket's catalog.

import { standing } from "../api/session";
import { Card, Code, Subsection } from "../ui/parts";

const examples = (uri: string, bucket: string) => ({
  DuckDB: `ATTACH '${bucket}' AS lake (
    TYPE iceberg, ENDPOINT '${uri}',
    CLIENT_ID 'ACCESS_KEY', CLIENT_SECRET 'SECRET_KEY'
);`,
  PyIceberg: `from pyiceberg.catalog import load_catalog

catalog = load_catalog(
    uri="${uri}", warehouse="${bucket}", credential="ACCESS_KEY:SECRET_KEY"
)`,
  Spark: `spark.sql.catalog.lake=org.apache.iceberg.spark.SparkCatalog
spark.sql.catalog.lake.type=rest
spark.sql.catalog.lake.uri=${uri}
spark.sql.catalog.lake.warehouse=${bucket}
spark.sql.catalog.lake.credential=ACCESS_KEY:SECRET_KEY
spark.sql.catalog.lake.header.X-Iceberg-Access-Delegation=vended-credentials`,
});

export function Connect({ bucket }: { bucket: string }) {
  const uri = `${standing.value?.session?.endpoint}/_iceberg`;
  return (
    <Card
      title="Connect a client"
      about="Replace ACCESS_KEY and SECRET_KEY with one of your access keys."
    >
      {Object.entries(examples(uri, bucket)).map(([client, lines]) => (
        <Subsection title={client}>
          <Code label={`Settings for ${client}`}>{lines}</Code>
        </Subsection>
      ))}
    </Card>
  );
}
