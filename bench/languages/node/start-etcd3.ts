// The start program of npm's etcd3: see ../README.md.

import { readFileSync } from "node:fs";
import { Etcd3 } from "etcd3";

const [address = "", key = "", ca, username = "", password = ""] = process.argv.slice(2);
// The certificate is for an IP address, which Node.js does not want as a server name.
process.noDeprecation = true;
const options = ca
  ? { hosts: `https://${address}`, credentials: { rootCertificate: readFileSync(ca) }, auth: { username, password } }
  : { hosts: address };
void new Etcd3(options).get(key).then(() => {
  console.log("ready");
  process.stdin.resume();
});
