// Package quotaid decides under which ID each quota counts, so that an edit of the configuration restarts no bill.
//
// The ID is part of the key of each count. By default it follows from the configuration: from the quota's name, or else
// from its route or plan. An edit can change that default ID, so a [Table] records which ID each default ID stands for.
// No count is ever moved or copied, and a quota that was never edited counts where all earlier releases have counted.
//
// # Rules
//
//  1. A default ID that the table knows gets its recorded ID. So the first node that loads a file decides for all
//     others, and a rollback finds its counts again.
//  2. An unknown default ID inherits the ID of the most similar quota that the same edit removes, as Git detects a
//     renamed file. Both must count the same thing: equal per, key_by and cost_from. They must also share an
//     owner, a path or a resource.
//  3. If two candidates are equally similar, a reload is refused, because a guess could bill the wrong customers. A
//     start must not fail, so it continues as many counts as possible, and warns.
//  4. Any other quota is new. It gets its default ID, with a number if another quota has inherited that ID.
//
// [Diff] names what these rules cannot keep.
//
// # Trade-offs
//
// Nothing in a file says whether a route was moved or replaced. A quota that is removed while a very similar one is
// added counts as moved. Two separate edits give a fresh start.
//
// Tables merge in any order, so nodes can exchange them through Redis and gossip without a lock. They are not in a
// replicated map, because those need cluster.secret_key to be in Redis, and quotas do not.
package quotaid
