// The start program of d-engine's client: see ../README.md.

import { Client } from "d-engine";

const [address = "", key = "", tlsCaFile, user, password] = process.argv.slice(2);
void new Client({ endpoints: [address], tlsCaFile, user, password }).get(key).then(() => {
  console.log("ready");
  process.stdin.resume();
});
