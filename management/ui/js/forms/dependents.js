// The warnings of a deletion: what else stops working without the queue, exchange or user.

import { name } from "../components/text.js";
import { api, get, send } from "../core/api.js";
import { count, counted } from "../core/format.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Exchange, Named, Partitioned, Queue } from "../types.js"
 */

const NAMED_MAX = 20;
/** A delayed or deduplicating exchange has a queue of its own, which dead-letters to it. */
const INTERNAL_PREFIX = "amq.bellwether.";
const WITHOUT_ROUTE =
  ". By default, a queue whose dead letters have no route drops its expired messages, and keeps its rejected ones for at most seven days.";

/**
 * @param {Queue[]} queues
 * @returns {Promise<Child[]>}
 */
export async function queueWarnings(queues) {
  const vhosts = [...new Set(queues.map(({ vhost }) => vhost))];
  const lookups = vhosts.flatMap((vhost) => {
    const own = queues.filter((queue) => queue.vhost === vhost);
    return [deadLetterWarnings(vhost, own), partitionWarnings(vhost, own)];
  });
  return [...transferWarnings(queues), ...(await Promise.all(lookups)).flat()];
}

/**
 * Messages that wait for another queue are in no queue's length, and are deleted with their source.
 * @param {Queue[]} queues
 * @returns {Child[]}
 */
function transferWarnings(queues) {
  const sources = queues.filter((queue) => queue.messages_dlx);
  if (sources.length === 0) return [];
  const waiting = sources.reduce((sum, queue) => sum + (queue.messages_dlx ?? 0), 0);
  return [
    [
      `This also deletes ${counted(waiting, "message")} that `,
      listed(sources.map((queue) => name(queue.name))),
      " could not pass on yet: dead letters, or results of pipeline steps whose target was deleted.",
    ],
  ];
}

/**
 * @param {Exchange} exchange
 * @returns {Promise<Child[]>}
 */
export async function exchangeWarnings(exchange) {
  return (await Promise.all([sourceWarnings(exchange), streamWarnings(exchange)])).flat();
}

/**
 * @param {Exchange} exchange
 * @returns {Promise<Child[]>}
 */
async function sourceWarnings(exchange) {
  const query = { columns: "name,effective_options", allow_unknown: "true" };
  /** @type {Queue[]} */
  const queues = await get(api("queues", exchange.vhost), null, query);
  const sources = queues
    .filter((queue) => queue.effective_options?.["dead-letter-exchange"] === exchange.name)
    .filter((queue) => !queue.name.startsWith(INTERNAL_PREFIX))
    .map((queue) => name(queue.name));
  if (sources.length === 0) return [];
  return [["This is the dead-letter exchange of ", listed(sources), WITHOUT_ROUTE]];
}

/**
 * @param {Exchange} exchange
 * @returns {Promise<Child[]>}
 */
async function streamWarnings(exchange) {
  const streams = await partitionedStreams(exchange.vhost);
  if (!streams.some((stream) => stream.name === exchange.name)) return [];
  const effect =
    ". Deleting it breaks that stream: clients can no longer find its partitions, or publish to it.";
  return [["This is the exchange of the partitioned stream ", name(exchange.name), effect]];
}

/**
 * @param {string} user
 * @param {string} [vhost] The only virtual host that the user loses.
 * @returns {Promise<Child[]>}
 */
export async function ownerWarnings(user, vhost) {
  /** @type {Named[]} */
  const all = await get(api("bellwether", "users", user, "links"));
  const links = all.filter((link) => vhost === undefined || link.vhost === vhost);
  if (links.length === 0) return [];
  const named = links.map((link) => [name(link.name), " in ", name(link.vhost)]);
  const remedy = ". To keep one running, define it again with another owner.";
  return [["This stops the shovels and upstreams that the user owns: ", listed(named), remedy]];
}

/**
 * @param {string} vhost
 * @param {Queue[]} queues
 * @returns {Promise<Child[]>}
 */
async function deadLetterWarnings(vhost, queues) {
  /** @type {{ name: string, count: number, sources: string[] }[]} */
  const targets = await send("POST", api("bellwether", "dead-letter-sources", vhost), {
    queues: queues.map((queue) => queue.name),
  });
  return targets
    .filter((target) => target.count > 0)
    .map((target) => [
      name(target.name),
      " is a dead-letter queue of ",
      listed(target.sources.map(name), target.count),
      WITHOUT_ROUTE,
    ]);
}

/**
 * @param {string} vhost
 * @param {Queue[]} queues
 * @returns {Promise<Child[]>}
 */
async function partitionWarnings(vhost, queues) {
  const deleted = queues.filter(({ type }) => type === "stream").map((queue) => queue.name);
  if (deleted.length === 0) return [];
  return (await partitionedStreams(vhost))
    .filter(({ partitions }) => partitions.some(({ stream }) => deleted.includes(stream)))
    .map((stream) => [
      "This breaks the partitioned stream ",
      name(stream.name),
      ": it then lacks a partition, until you declare it again.",
    ]);
}

/**
 * @param {string} vhost
 * @returns {Promise<Partitioned[]>}
 */
function partitionedStreams(vhost) {
  return get(api("bellwether", "partitioned-streams", vhost));
}

/**
 * @param {Child[]} items
 * @param {number} [total]
 */
function listed(items, total = items.length) {
  const shown = items.slice(0, NAMED_MAX);
  const rest = total - shown.length;
  return [
    shown.map((item, index) => [index > 0 && ", ", item]),
    rest > 0 && ` and ${count(rest)} more`,
  ];
}
