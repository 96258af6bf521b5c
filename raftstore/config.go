package raftstore

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/seedwait"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Config configures a node. Dir is required, and at first Name. To form a cluster, set Founders or else
// BootstrapExpect. To find peers, set Join or call [Store.Discover].
type Config struct {
	// Name is the node's name, unique in its cluster: 1 to 63 letters, digits, '-', '_' and '.'. A node that joins
	// while another with its name runs never votes: see [NoticeNameConflict]. Required for a new directory. Default:
	// the name of the node that has used Dir, which [Stats.Name] reports.
	Name string
	// Dir is the node's data directory, which is created if it is missing. Required. A node that lost its directory
	// rejoins under the same name as a new peer, and does not vote until it has caught up.
	Dir string

	// Listen is the TCP address for all traffic between nodes, and for clients. Beyond loopback it needs TLS or
	// Insecure. Default "127.0.0.1:0".
	Listen string
	// Advertise is the address at which peers reach this node. Default: the bound address. Required if Listen is a
	// wildcard. Port 0 stands for the bound port.
	Advertise string
	// Cluster is the cluster's name, at most 63 bytes. Nodes with different cluster names refuse each other. The name
	// cannot change after Dir was created.
	Cluster string

	// BootstrapExpect forms a cluster once this many nodes with the same setting have found each other. Set
	// BootstrapExpect on fewer than 2 × BootstrapExpect nodes, so that two clusters can never form. A node that already
	// has data ignores the setting. A node that finds an existing cluster joins it, as do nodes beyond the expected
	// number. If nodes expect different numbers they form no cluster, and report that in Stats.Waiting and the log.
	//
	// An empty directory may be a lost one. So the nodes first wait until every address in Join has responded, and none
	// of these nodes has a cluster. For a DNS name with both IPv4 and IPv6 addresses, all those of one family are
	// enough. They also wait for the peers that [Store.Discover] reports as alive, and for
	// [DiscoveryStatus.SilentSeeds]. And each listens for almost 2 s after Open, since a cluster keeps calling its
	// silent members and the addresses in Join that are no member's. A node that gets such a call forms no cluster
	// while it runs: it joins, if Join's rules let it, or waits. 0 to 9; default 0, which only joins.
	BootstrapExpect int
	// Founders names the nodes that form the cluster, in place of BootstrapExpect, and with the same waits. Any number
	// of nodes can share the setting, as the pods of a StatefulSet do: the others only join.
	//
	// Founders that have all lost their directories, reach no other node and are reached by none, cannot tell that from
	// a first start. So clear Founders once the cluster exists. Up to 9 different names. Default: none.
	Founders []string
	// AwaitDiscovery makes the node form no cluster until [Store.Discover] has received its first complete list of
	// peers. Set it if the program calls Discover. A call of Discover or [Store.SetDiscoveryStatus] has the same effect
	// from then on. Default: Founders wait one HeartbeatTimeout after Open for such a call.
	AwaitDiscovery bool
	// SkipSurvivorWait lets the node form a cluster without listening for the calls of an existing one. It is for an
	// address that no cluster can know, as in a test. Default: the node listens, unless Listen has port 0.
	SkipSurvivorWait bool
	// IsSurvivor is for a program that makes or replaces its CA, so that a node with an empty directory does not trust
	// its own cluster. While the node has yet to form a cluster, IsSurvivor gets the unverified certificate of each
	// caller that TLS rejects. After the result true, the node forms no cluster while it runs. IsSurvivor is called
	// concurrently, and must not block. Default: such callers are ignored.
	IsSurvivor func(*x509.Certificate) bool
	// Join lists host:port addresses of any nodes of the cluster. [Store.Discover] adds more. A host name stands for
	// all its addresses, and is looked up again while a member is missing. (With a custom Network, the lookup needs a
	// LookupHost method like net.Resolver's; without that method the name is dialed as it is.) The leader calls an
	// address that is no member's about three times a second, so remove the addresses that are gone for good.
	//
	// A node without data joins only a cluster that Join or discovery leads to, or that has a leader, and a member
	// or founder with its name. With neither setting, it joins any cluster that calls it, unless BootstrapExpect is 1.
	Join []string
	// Learner makes this node a read replica that never votes. A learner serves reads and forwards writes. Open fails
	// if the node is already a voter. If Learner is cleared later, the node can become a voter.
	Learner bool
	// RecoverFrom replaces a cluster whose majority is lost for good, where all nodes share their settings. The value
	// is a surviving node's name, '@', and the lost cluster's ID ([Stats.Cluster]). A node without a majority suggests
	// the value in its log and in the error of [Store.WaitReady]. Restart all nodes with the same value:
	//
	//   - The named node runs [Recover], and becomes the only voter of a new cluster. Writes
	//     that this node had not received are lost.
	//   - Nodes without data join the new cluster. No node forms another, whatever Founders and BootstrapExpect say.
	//   - Other nodes with data of the lost cluster keep their data, and fail to open with ErrCluster, so that the lost
	//     cluster cannot return. Empty their directories once the new cluster works.
	//
	// A node with data first asks the nodes at Join and the members that it knows, for up to 10 × HeartbeatTimeout. If
	// one of them still has a quorum in that cluster, Open fails with ErrCluster and changes nothing. A quorum that
	// this node cannot reach goes unnoticed.
	//
	// If a restart deletes the survivor's directory, use [Store.BackupLocal] and [Restore] instead.
	//
	// The value does nothing to the new cluster, so it may stay set. An interrupted recovery is completed at the next
	// start. Open fails with ErrNoStore on the named node if that node has joined but has no data. Default: none.
	RecoverFrom string
	// RecoverySteps is for a program that recovers in another way than by RecoverFrom. The text ends the advice of a
	// node without a majority, after the name of the node to recover from. Default: the advice names RecoverFrom.
	RecoverySteps string

	// Voters is the maximum number of voters. Further eligible nodes stand by as learners and replace voters that are
	// removed. A cluster always starts with BootstrapExpect voters, but stays that large only if Voters allows it. 1,
	// 3, 5, 7 or 9; default 5, or BootstrapExpect if that is larger. Use the same value on all nodes; otherwise the
	// largest value among the voters applies.
	Voters int
	// DeadAfter lets the leader remove a voter that has been unreachable for this long, provided that no discovery
	// source (see [Peer]) reports it as up or returning, the others are a majority, and at least three voters remain. A
	// removed node can return with its directory, as a learner at first.
	//
	// With the default, 0, a voter is removed only if it is Gone, forgotten ([Store.Forget]), or replaced by a node
	// with the same name and a new directory. At least 1 min and 100 × HeartbeatTimeout. Use the same value on all
	// nodes.
	DeadAfter time.Duration

	// TLS enables mutual TLS 1.3 on all connections. [LoadSecret] and [SecretTLS] make the value from one shared
	// secret, and [LoadTLS] from the certificates of your own CA.
	//
	// In a value of your own, each side's certificate must be valid for both servers and clients (if it has an extended
	// key usage), verify against RootCAs (on the server, ClientCAs if set), and have the node's name as its common name
	// or one of its DNS names. Addresses are not checked. [LoadTLS] lists the fields that take effect, such as
	// VerifyConnection, and those that are ignored.
	//
	// Set ServerName if all nodes share one certificate. That certificate must then have that DNS name, and any node
	// could impersonate another.
	//
	// GetConfigForClient, if set, is called before each connection, including outbound ones (with a mostly empty
	// argument). Certificates and CAs can therefore be rotated while the node runs, as [LoadTLS] does. Open connections
	// are not affected. The hooks that choose a certificate are also called once a minute, for Stats.CertificateExpiry.
	//
	// Default: plain TCP, with which Listen must be a loopback address.
	TLS *tls.Config
	// Insecure lets a node without TLS listen beyond loopback, where anybody who reaches the port can read and write
	// everything. Default: Open fails, also with a custom Network.
	Insecure bool
	// Permissions restricts which keys each node may write, and each client may read and write: see [Permissions].
	// Permissions requires TLS from a CA, without ServerName. Use the same value on all nodes; a change takes a rolling
	// restart. Default: every node may write everything.
	Permissions Permissions
	// CheckClients lets the store's contents decide whether this node serves package client, in addition to
	// Permissions. If CheckClients returns an error, the client's call or watch fails with ErrDenied and the
	// error's text. CheckClients should read with [Local], and be quick: it is called concurrently, several times for a
	// call and once for each batch of a watch, and possibly before Open returns.
	//
	// A client reads nothing that was written after the change that shuts it out, and no write is applied that the
	// client begins after that change was acknowledged. For this the node asks the leader before each of a client's
	// writes, which adds a round trip. Peers are not checked: TLS and Permissions decide which nodes may
	// join. Default: no check.
	CheckClients func(ctx context.Context, s *Store) error
	// Network is where the node listens and dials. Default: the operating system's network.
	Network clusterparts.Network
	// FS is the file system that Dir is on. Default: the operating system's file system, on which Open makes Dir
	// absolute. Any other FS gets Dir as it is written.
	FS wal.FS
	// Now is the wall clock by which the TTLs of keys expire, and which Stats.ClockSkew compares. It must advance in
	// real time, and is called concurrently. Tests can shift it. Default: time.Now.
	Now func() time.Time

	// HeartbeatTimeout is how long a follower waits for the leader before it starts an election. Other timeouts are
	// derived from HeartbeatTimeout. Raise the timeout if nodes pause for longer, for example for lack of CPU;
	// otherwise the cluster keeps losing its leader. 20 ms to 1 min, default 500 ms. Use the same value on all nodes.
	HeartbeatTimeout time.Duration
	// ProbeInterval is how long a voter's disk may go without a write before the voter tests the disk with one. For so
	// long, [Store.Quorum] and [Store.Stats] can miss a fault that only a write shows; [Store.CheckQuorum] never does.
	// The voters also test new connections to each other at this interval, and at least every 60 heartbeat timeouts.
	// With 10 heartbeat timeouts or less, each round of probes does both, which wears out flash memory.
	// 1 s to 24 h, default 5 min. Use the same value on all nodes.
	ProbeInterval time.Duration
	// SnapshotBytes is the growth of the log after which a snapshot is taken and the log truncated. If half the size of
	// the state is larger, that size applies instead. SnapshotBytes determines how much log a restart replays, and how
	// far a follower may lag before it needs a snapshot. It also sizes the log's files, between 1 and 64 MiB, and Open
	// needs the memory for one of them. An eighth of it, between 256 KiB and 8 MiB, limits this node's writes in
	// flight. 4 KiB to 1 TiB, default 64 MiB.
	SnapshotBytes int64

	// Quota limits the store's size in bytes: live keys and values, and the history after the oldest revision, plus 128
	// bytes per key and per change. Above the quota, any call that puts, touches or adds to a key fails with ErrQuota.
	// History is compacted before a put is refused, so deleting keys is enough to recover. A new lease fails too if the
	// live keys, with 128 bytes for each existing lease, exceed the quota.
	//
	// The leader's value applies, so use the same value on all nodes. The quota takes effect a few log entries after an
	// election (see Stats.Quota), so puts right after a new store's WaitReady may not be checked. Up to 1 PiB; default
	// 0, no limit.
	Quota int64
	// HistoryBytes limits the retained history, counting 128 extra bytes per change, and the number of changes to one
	// per KiB. The oldest history is compacted first, a little with each log entry. The leader's value applies, and the
	// store records it. 64 KiB to 1 TiB. Default: the recorded limit, which is 16 MiB for a new store.
	//
	// A node also keeps the compacted changes that its slow watchers have yet to get, up to HistoryBytes for all of
	// them together. If they need more, those that lag most lose their changes.
	HistoryBytes int64

	// Logger receives messages for operators, with the node's name in the attribute "node". Default: no logging.
	Logger *slog.Logger
	// Notify is called for each [Notice], in order and on its own goroutine. While Notify blocks, the latest 64 notices
	// are buffered and the node keeps running. Only stopping the node waits for Notify. Notify is never called after
	// Close or Shutdown has returned or Done is closed, so Notify must not call Close or Shutdown, or wait for Done.
	// Default: none.
	Notify func(Notice)
}

// setDefaults fills in the defaults and reports all invalid fields.
func (c *Config) setDefaults() error {
	if c.FS == nil {
		c.FS = wal.OS()
	}
	if c.Name == "" && c.Dir != "" {
		name, err := datadir.ReadNodeName(c.FS, c.Dir)
		if err != nil {
			return fmt.Errorf("raftstore: finding the node's name in %s: %w", c.Dir, classifyStorageError(err))
		}
		c.Name = name
	}

	faults := validation.FieldErrors{Object: "raftstore.Config"}
	faults.Check("Name", datadir.CheckNodeName(c.Name))
	if c.Dir == "" {
		faults.Add("Dir", "is required")
	}

	c.Join, c.Founders, c.Permissions = slices.Clone(c.Join), slices.Clone(c.Founders), c.Permissions.clone()
	c.defaultAndCheckFormation(&faults)
	c.checkFoundersAndRecovery(&faults)
	c.defaultAndCheckLimits(&faults)
	c.checkSecurity(&faults)

	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.FS == wal.OS() {
		faults.MakeAbsolute("Dir", &c.Dir)
	}

	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))

	return faults.Err()
}

// defaultAndCheckFormation covers the addresses and the fields with which nodes find each other and form a cluster.
func (c *Config) defaultAndCheckFormation(faults *validation.FieldErrors) {
	c.Listen = cmp.Or(c.Listen, "127.0.0.1:0")
	listen, advertise := rpc.CheckAddresses(c.Listen, c.Advertise)
	faults.Check("Listen", listen)
	faults.Check("Advertise", advertise)

	if len(c.Cluster) > 63 {
		faults.Add("Cluster", "is longer than 63 bytes")
	}
	if c.BootstrapExpect < 0 || c.BootstrapExpect > datadir.MaxVoters {
		faults.Addf("BootstrapExpect", "is %d; must be 0 to %d", c.BootstrapExpect, datadir.MaxVoters)
	}
	if c.Learner && c.BootstrapExpect > 0 {
		faults.Add("Learner", "cannot form a cluster; leave BootstrapExpect 0")
	} else if c.Learner && slices.Contains(c.Founders, c.Name) {
		faults.Add("Learner", "cannot form a cluster; leave this node out of Founders")
	}

	for i, a := range c.Join {
		faults.Check("Join["+strconv.Itoa(i)+"]", rpc.CheckHostPort(a))
	}
}

func (c *Config) checkFoundersAndRecovery(faults *validation.FieldErrors) {
	if len(c.Founders) > datadir.MaxVoters {
		faults.Addf("Founders", "has %d names; must have at most %d", len(c.Founders), datadir.MaxVoters)
	}
	if len(c.Founders) > 0 && c.BootstrapExpect != 0 {
		faults.Add("Founders", "cannot be combined with Config.BootstrapExpect")
	}

	for i, name := range c.Founders {
		path := fmt.Sprintf("Founders[%d]", i)
		faults.Check(path, datadir.CheckNodeName(name))
		if slices.Contains(c.Founders[:i], name) {
			faults.Addf(path, "repeats %q", name)
		}
	}

	if _, ok := datadir.ParseSurvivor(c.RecoverFrom); !ok && c.RecoverFrom != "" {
		faults.Addf("RecoverFrom", "is %q; must be a node's name, '@' and the 32 digits of a cluster's ID",
			c.RecoverFrom)
	}
}

// foundingSize is how many nodes form a cluster with this one, or 0 if this node only joins.
func (c *Config) foundingSize() int {
	if slices.Contains(c.Founders, c.Name) {
		return len(c.Founders)
	}
	return c.BootstrapExpect
}

// listensForSurvivors reports whether this node may found a cluster, at an address that an existing one may know.
func (c *Config) listensForSurvivors() bool {
	return c.BootstrapExpect > 0 && !c.SkipSurvivorWait && !seedwait.HasPortZero(c.Listen)
}

// segmentBytes is the size of the log's files, in whole MiB. Open reads each file into memory at once, and the log is
// truncated by whole files, so a small SnapshotBytes saves memory and disk only with small files.
func (c *Config) segmentBytes() int64 { return min(max(c.SnapshotBytes>>20, 1), 64) << 20 }

// defaultAndCheckLimits covers the timeouts, the sizes and the number of voters.
func (c *Config) defaultAndCheckLimits(faults *validation.FieldErrors) {
	c.HeartbeatTimeout = cmp.Or(c.HeartbeatTimeout, 500*time.Millisecond)
	if c.HeartbeatTimeout < 20*time.Millisecond || c.HeartbeatTimeout > time.Minute {
		faults.Addf("HeartbeatTimeout", "is %v; must be 20ms to 1m", c.HeartbeatTimeout)
	}

	c.ProbeInterval = cmp.Or(c.ProbeInterval, 5*time.Minute)
	if c.ProbeInterval < time.Second || c.ProbeInterval > 24*time.Hour {
		faults.Addf("ProbeInterval", "is %v; must be 1s to 24h", c.ProbeInterval)
	}

	if c.Quota < 0 || c.Quota > 1<<50 {
		faults.Addf("Quota", "is %d; must be 0 to 1 PiB", c.Quota)
	}

	if c.HistoryBytes != 0 && (c.HistoryBytes < 64<<10 || c.HistoryBytes > 1<<40) {
		faults.Addf("HistoryBytes", "is %d; must be 64 KiB to 1 TiB", c.HistoryBytes)
	}

	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, 64<<20)
	if c.SnapshotBytes < 4<<10 || c.SnapshotBytes > 1<<40 {
		faults.Addf("SnapshotBytes", "is %d; must be 4 KiB to 1 TiB", c.SnapshotBytes)
	}

	c.Voters = cmp.Or(c.Voters, min(max(5, c.foundingSize()|1), datadir.MaxVoters))
	if c.Voters < 1 || c.Voters > datadir.MaxVoters || c.Voters%2 == 0 {
		faults.Addf("Voters", "is %d; must be 1, 3, 5, 7 or 9", c.Voters)
	}

	if least := max(time.Minute, 100*c.HeartbeatTimeout); c.DeadAfter < 0 || c.DeadAfter > 0 && c.DeadAfter < least {
		faults.Addf("DeadAfter", "is %v; must be 0 or at least %v", c.DeadAfter, least)
	}
}

// checkExposure rejects a port at addr that other machines could use without credentials. Any TLS counts as
// credentials: whatever its fields say, a caller must present a certificate of one of its own CAs.
func (c *Config) checkExposure(addr string) error {
	if c.TLS != nil || c.Insecure || !loopback.IsExposed(c.Network, addr) {
		return nil
	}

	faults := validation.FieldErrors{Object: "raftstore.Config"}
	faults.Addf("TLS", "is required to listen on %s, or anybody who reaches the port can read and write everything; "+
		"LoadSecret makes it from one shared secret. An existing cluster without TLS upgrades with Insecure first, "+
		"since adding credentials needs all nodes stopped", addr)
	return faults.Err()
}

// checkSecurity checks TLS, and that Permissions allows this node the role that it is configured for.
func (c *Config) checkSecurity(faults *validation.FieldErrors) {
	faults.Check("TLS", certs.Bad(c.TLS, c.Name))
	if c.Permissions != nil && (c.TLS == nil || c.TLS.ServerName != "") {
		faults.Add("Permissions", "need TLS, with a certificate for each node's name")
	}
	if c.Permissions != nil && certs.HasSecret(c.TLS) {
		faults.Add("Permissions",
			"cannot be enforced with a shared secret, whose holders can take any name; use LoadTLS")
	}

	rules := c.Permissions.compileRules()
	if !rules.CanWriteAll(c.Name) && !c.Learner {
		faults.Add("Learner",
			`is required, as Permissions does not let this node write everything; a voter needs Write [""]`)
	}
	// A voter without an entry has been told above what it needs.
	if why := rules.CheckNode(c.Name, []string{c.Name}); why != "" && (c.Learner || rules.Knows([]string{c.Name})) {
		faults.Add("Name", "cannot be that of a node: "+why)
	}
}
