// A race: a service reads a key, and then watches it.  A change between the two is missed.
import { Etcd3 } from "etcd3";

const client = new Etcd3({ hosts: process.env.ETCDCTL_ENDPOINTS });

// It writes only while the source is unchanged, so that a late write does no harm.
function copy({ key, value, mod_revision }) {
  return client.if(key, "Mod", "==", mod_revision).then(client.put("copy/a").value(value)).commit();
}

const found = await client.get("source/a").exec();
for (const pair of found.kvs) await copy(pair);

const watch = client.watch().key("source/a");
if (process.argv[2] === "repaired") watch.startRevision(String(Number(found.header.revision) + 1));
const giveUp = () => process.exit(1); // a supervisor restarts the service
watch.watcher().on("put", copy).on("disconnected", giveUp).on("error", giveUp).on("end", giveUp);
