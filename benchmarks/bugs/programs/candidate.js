// A candidate in an election of etcd3. While it leads, it writes its name once a second.
const { Etcd3 } = require("etcd3");

const client = new Etcd3({ hosts: process.env.ETCDCTL_ENDPOINTS.split(",") });
const election = client.election("job", 5);
const name = process.argv[2];

election
  .campaign(name)
  .on("elected", () => {
    console.log("elected");
    setInterval(() => client.put("worker").value(name).exec().catch(console.error), 1000);
  })
  .on("error", (error) => {
    // It ends, for its supervisor to start it again.
    console.error(error);
    process.exit(1);
  });
