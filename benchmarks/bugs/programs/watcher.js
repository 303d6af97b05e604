// Prints the settings and their changes with etcd3. If the watcher fails, it ends, to be started again.
const { Etcd3 } = require("etcd3");

const client = new Etcd3({ hosts: process.env.ETCDCTL_ENDPOINTS.split(",") });

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const watcher = await client.watch().prefix("config/").create();
  watcher
    .on("disconnected", () => console.log("disconnected"))
    .on("put", (pair) => console.log("put", pair.key.toString()))
    .on("delete", (pair) => console.log("deleted", pair.key.toString()))
    .on("error", fail);
  console.log(await client.getAll().prefix("config/"));
}

main().catch(fail);
