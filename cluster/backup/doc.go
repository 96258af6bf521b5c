// Package backup saves a cluster's store, and brings a cluster back from a backup or from its last server.
//
//   - [Addon] makes each server save backups on a schedule, and hand them to a [Sender].
//   - [FromDir] makes a backup of a stopped server, and needs no majority. A running server has Node.Store.Backup.
//   - [Restore] makes a stopped node the first server of a backup's cluster.
//   - [Recover] makes a stopped server the only server of its cluster, after the majority was lost for good.
//
// A backup has all rows of the store. It does not have images or the data of volumes. The Secrets in a backup are
// encrypted, so keep a copy of one server's file secrets.key, apart from the backups.
//
// The functions take the node's cluster.Config, of which they use Name, Dir, Cluster and Network. They need the store
// to be in its default place in Dir. The runbooks have the steps around each function:
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/operations.md.
package backup
