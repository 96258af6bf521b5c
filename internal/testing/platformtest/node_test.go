package platformtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/rpc"
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// nodeEnv makes the test binary a node. A node serves the methods of Node and Client on its standard input and
// output, and ends with its input.
const nodeEnv = "CLUSTERPARTS_TEST_NODE"

func TestMain(m *testing.M) {
	if os.Getenv(nodeEnv) == "" {
		os.Exit(m.Run())
	}

	server := rpc.NewServer()
	if err := errors.Join(server.Register(&Node{}), server.Register(&Client{})); err != nil {
		panic(err)
	}
	server.ServeConn(pipes{os.Stdin, os.Stdout})
}

type pipes struct {
	io.Reader
	io.WriteCloser
}

// platformResource is gossiped with an amount that needs more than 32 bits.
const (
	platformResource = "memory"
	platformAmount   = 1 << 40
)

// callTimeout bounds one attempt. The tests repeat a call that fails.
const callTimeout = time.Minute

// Node is a replica of the store, and optionally a member.
type Node struct {
	store   *raftstore.Store
	members *membership.Members
}

// None is the argument or result of a method that has none.
type None = bool

// Settings configure a Node.
type Settings struct {
	Name, Dir, Secret string

	Listen                             string
	Join, Founders                     []string
	Quota, HistoryBytes, SnapshotBytes int64

	Gossip string // where the member listens; "": there is none
	Seeds  []string
}

// Open starts the node, or leaves nothing running.
func (n *Node) Open(s Settings, _ *None) error {
	logger := slog.New(slog.NewTextHandler(os.Stderr, nil))
	secure, err := raftstore.SecretTLS(s.Name, s.Secret)
	if err != nil {
		return err
	}

	n.store, err = raftstore.Open(raftstore.Config{
		Name: s.Name, Dir: s.Dir + "/store", Listen: s.Listen, Join: s.Join, Founders: s.Founders,
		Quota: s.Quota, HistoryBytes: s.HistoryBytes, SnapshotBytes: s.SnapshotBytes,
		TLS: secure, Logger: logger,
		HeartbeatTimeout: 2 * time.Second, // emulators are slow
	})
	if err != nil || s.Gossip == "" {
		return err
	}

	n.members, err = membership.Open(membership.Config{
		Name: s.Name, Cluster: "platforms", Dir: s.Dir + "/gossip", Listen: s.Gossip, Seeds: s.Seeds,
		TLS: secure, Logger: logger, Preset: membership.WAN,
	})
	if err != nil {
		return errors.Join(err, n.store.Close())
	}

	n.members.Answer("platform", func(context.Context, string, []byte) ([]byte, error) {
		return []byte(runtime.GOOS + "/" + runtime.GOARCH), nil
	})
	return n.members.Set(func(a *membership.Attributes) {
		a.Resources = map[string]int64{platformResource: platformAmount}
	})
}

// Platforms returns the platform of each member that is alive, has gossiped its attributes, and responds to a query.
func (n *Node) Platforms(_ None, platforms *map[string]string) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	var names []string
	for _, m := range n.members.All() {
		if m.State == membership.Alive && m.Attributes.Resources[platformResource] == platformAmount {
			names = append(names, m.Name)
		}
	}

	for reply, err := range n.members.QueryMembers(ctx, names, "platform", nil) {
		if err != nil {
			return err
		}
		(*platforms)[reply.From] = string(reply.Data)
	}
	return nil
}

// State returns the state of a member.
func (n *Node) State(name string, state *membership.State) error {
	member, _ := n.members.Member(name)
	*state = member.State
	return nil
}

// Stats returns those of the store.
func (n *Node) Stats(_ None, stats *raftstore.Stats) error {
	*stats = n.store.Stats()
	return n.store.Err()
}

// Put writes a key, with a TTL that ends beyond 32 bits of seconds.
func (n *Node) Put(kv raftstore.KV, revision *raftstore.Revision) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	*revision, err = n.store.Put(ctx, kv.Key, kv.Value, raftstore.TTL(20*365*24*time.Hour))
	return err
}

// Get reads a key.
func (n *Node) Get(key string, kv *raftstore.KV) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	*kv, err = n.store.Get(ctx, key)
	return err
}

// Hash returns the hash of this replica's data at a revision.
func (n *Node) Hash(revision raftstore.Revision, hash *uint64) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	if err := n.store.WaitRevision(ctx, revision); err != nil {
		return err
	}
	*hash, _, err = n.store.Hash(ctx, revision)
	return err
}

// TransferLeadership makes another replica the leader.
func (n *Node) TransferLeadership(to string, _ *None) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return n.store.TransferLeadership(ctx, to)
}

// GracefulStop stops the replica.
func (n *Node) GracefulStop(_ None, _ *None) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return n.store.GracefulStop(ctx)
}

// Load describes concurrent puts of random values, which share no memory.
type Load struct {
	Prefix                          string
	Writers, Puts, Keys, ValueBytes int
}

// Write makes the puts, and repeats those that fail for lack of a leader.
func (n *Node) Write(load Load, _ *None) error {
	var writers errgroup.Group
	for first := range load.Writers {
		writers.Go(func() error {
			for i := first; i < load.Puts; i += load.Writers {
				if err := n.putRandom(fmt.Sprint(load.Prefix, i%load.Keys), load.ValueBytes); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return writers.Wait()
}

func (n *Node) putRandom(key string, size int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*callTimeout)
	defer cancel()

	value := make([]byte, size)
	rand.Read(value)
	for {
		_, err := n.store.Put(ctx, key, value)
		if ctx.Err() != nil || !errors.Is(err, raftstore.ErrUnknownOutcome) {
			return err
		}
	}
}
