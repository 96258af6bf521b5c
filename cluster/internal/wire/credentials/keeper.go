// Package credentials admits nodes and clients to a cluster that has an authority of its own. DESIGN.md has the
// reasons.
package credentials

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config is what a Keeper needs of its node.
type Config struct {
	Dir           string // for the keeper alone
	Cluster, Node string
	Token         *trust.Token  // used while Dir has no authority, or only that of a founding token
	Patience      time.Duration // limits one request, and the pause between two
	// OnlyWorkers is for a server with Config.TLS. It has no key among the grants, and no authority until the store
	// gives it one.
	OnlyWorkers bool
	// WasWorker is for a worker that is being promoted, and so may keep its name.
	WasWorker bool
	// Fatal gets an error with which the node cannot go on.
	Fatal  func(error)
	Logger *slog.Logger
}

// Keeper has a server's credentials: its own key, the authority, and the grants as far as it knows them. It is safe for
// concurrent use.
type Keeper struct {
	cfg Config
	key ed25519.PrivateKey
	id  string

	joined  chan struct{} // closed when there is an authority
	unsaved chan struct{} // holds one signal, as do the next two
	unsent  chan struct{} // the store may lack something
	ask     chan struct{} // for the progress of the store's watch
	reached watch.Revision

	mu          sync.Mutex
	authority   *trust.Authority // nil until the node has joined
	grants      trust.Grants
	isBehind    bool     // the store has a later authority, and no copy for this node
	refusal     error    // why the other servers did not help when they were last asked
	foundAt     string   // the address at which a founder has found its cluster to exist already
	emptyAt     []string // the addresses at which it has last found servers that have yet to join
	issued      issuedCertificate
	connections map[connectionKey]*trackedConn
}

// Open reads the directory, and makes the node's key if there is none.
func Open(cfg Config) (*Keeper, error) {
	k := &Keeper{
		cfg:         cfg,
		joined:      make(chan struct{}),
		unsaved:     make(chan struct{}, 1),
		unsent:      make(chan struct{}, 1),
		ask:         make(chan struct{}, 1),
		grants:      trust.Grants{},
		connections: map[connectionKey]*trackedConn{},
	}

	a, grants, err := loadAuthority(cfg.Dir)
	if err == nil {
		err = k.openKey()
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: reading the node's credentials: %w", err)
	}

	if own, known := grants[k.id]; known && own.Name != cfg.Node {
		return nil, errRenamed(cfg, own.Name)
	}

	if a != nil {
		k.authority = a
		k.grants.Merge(grants, time.Now())
		close(k.joined)
		k.learn(nil, nil)
	}

	return k, nil
}

func (k *Keeper) openKey() (err error) {
	if k.cfg.OnlyWorkers { // those know a server only by the authority
		k.key = trust.NewKey()
	} else {
		k.key, err = loadKey(k.cfg.Dir)
		if err == nil {
			k.id = trust.KeyID(trust.PublicKey(k.key))
		}
	}
	return err
}

// errRenamed advises no removal: the directory may be that of a running node, and its data belongs to the old name.
func errRenamed(cfg Config, joinedAs string) error {
	reason := fmt.Sprintf("is %q, and the node in this directory has joined as %q; a node cannot be renamed, "+
		"so use that name, or give the new node an empty directory and a token", cfg.Node, joinedAs)
	return &clusterparts.FieldError{Object: "cluster.Config", Path: "Name", Reason: reason}
}

// ID returns that of the node's key, or "" with OnlyWorkers.
func (k *Keeper) ID() string { return k.id }

// HasJoined reports whether the node has the authority.
func (k *Keeper) HasJoined() bool { return chans.IsClosed(k.joined) }

// Found makes an authority.
func (k *Keeper) Found() error {
	a, err := Found(k.cfg.Dir)
	if err == nil {
		k.cfg.Logger.Info("the node has made a new authority")
		k.learn(a, nil)
	}
	return err
}

// AwaitJoined keeps the node's parts from dialling with a certificate that nobody would accept.
func (k *Keeper) AwaitJoined(ctx context.Context) error {
	select {
	case <-k.joined:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the node has no certificate yet: %w", ctx.Err())
	}
}

// DescribeWait says why the node lacks good credentials, as far as it knows, or returns "".
func (k *Keeper) DescribeWait() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case k.refusal != nil:
		return "no server has given it credentials: " + k.refusal.Error()
	case k.foundAt != "" && k.authority.IsFounding():
		return "its cluster exists already at " + k.foundAt + ", and admits servers only while it has a quorum; " +
			"if that is lost for good, recover a surviving server, or make new founding tokens for an empty cluster"
	case k.authority == nil && !k.cfg.OnlyWorkers:
		return "it is presenting its token"
	}
	return ""
}

// learn takes grants, and an authority unless that is nil or an earlier generation. It ends the connections that they
// forbid.
func (k *Keeper) learn(a *trust.Authority, grants trust.Grants) {
	k.mu.Lock()
	changed := false
	if old := k.authority; a != nil && (old == nil || !old.Lineage.Extends(a.Lineage)) {
		k.authority, k.isBehind, changed = a, false, true
		if old == nil {
			close(k.joined)
		} else if !a.Lineage.Extends(old.Lineage) { // a backup has brought another one
			clear(k.grants)
		}
	}

	now := time.Now()
	changed = k.grants.Merge(grants, now) || changed
	if !k.cfg.OnlyWorkers {
		changed = k.grants.Merge(trust.Grants{k.id: {Role: trust.Server, Name: k.cfg.Node, Created: now.UTC()}}, now) ||
			changed
		changed = changed || k.grants[k.id].Revoked // for Save
	}
	k.mu.Unlock()

	if changed {
		chans.Signal(k.unsaved)
		chans.Signal(k.unsent)
		k.closeForbiddenConnections()
	}
}

func (k *Keeper) snapshot() (*trust.Authority, trust.Grants) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.authority, maps.Clone(k.grants)
}

// Save keeps the directory up to date until ctx ends or a write fails. It also stops a node whose key is revoked.
func (k *Keeper) Save(ctx context.Context) error {
	for {
		select {
		case <-k.unsaved:
		case <-ctx.Done():
			if len(k.unsaved) == 0 {
				return nil
			}
			continue
		}

		a, grants := k.snapshot()
		if a == nil { // learn signals again when there is one
			continue
		}

		err := saveAuthority(k.cfg.Dir, a, grants)
		if grants[k.id].Revoked {
			k.cfg.Fatal(fmt.Errorf("%w: the key of %s: %w", trust.ErrRevoked, k.cfg.Node, raftstore.ErrRemoved))
		}

		if err != nil {
			chans.Signal(k.unsaved)
			return fmt.Errorf("cluster: saving the node's credentials: %w", err)
		}
	}
}
