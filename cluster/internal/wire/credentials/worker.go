package credentials

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

const workerFile = "joined.json"

type savedWorker struct {
	Version   int               `json:"version"`
	Name      string            `json:"name"`
	Authority ed25519.PublicKey `json:"authority"`     // the latest generation that it knows
	Cluster   string            `json:"cluster"`       // the ID of the last store that knew its key
	Key       string            `json:"key,omitempty"` // its ID
}

// Worker has a worker's key, and knows its servers by their authority. It is safe for concurrent use.
type Worker struct {
	cfg Config
	key ed25519.PrivateKey

	mu    sync.Mutex // held while the file is written
	saved savedWorker
}

// IsWorker reports whether a node may have joined as a worker with that directory.
func IsWorker(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, workerFile))
	if errors.Is(err, fs.ErrPermission) {
		_, err = os.Lstat(dir)
	}
	return err == nil
}

// OpenWorker reads the directory, and makes the key if there is none. It does not use Config.Fatal.
func OpenWorker(cfg Config) (_ *Worker, err error) {
	if err := checkNotCloned(cfg.Dir); err != nil {
		return nil, err
	}

	w, path := &Worker{cfg: cfg}, filepath.Join(cfg.Dir, workerFile)
	w.key, err = loadKey(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf(
			"cluster: reading the worker's key; if it is lost, remove %s and give the node a token for its name: %w",
			cfg.Dir, err,
		)
	}

	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &w.saved)
	}

	switch {
	case errors.Is(err, fs.ErrNotExist):
	case w.saved.Version > fileVersion:
		return nil, fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w",
			path, w.saved.Version, fileVersion, raftstore.ErrVersion)
	case err != nil || len(w.saved.Authority) != ed25519.PublicKeySize:
		return nil, errors.Join(fmt.Errorf("cluster: %s cannot be read; remove it, and give the node a token", path),
			err)
	case cmp.Or(w.saved.Key, w.ID()) != w.ID():
		return nil,
			fmt.Errorf("cluster: the worker has lost the key that it joined with; remove %s, and give the node a token for its name", cfg.Dir)
	case w.saved.Name != cfg.Node:
		return nil, errRenamed(cfg, w.saved.Name)
	}

	return w, nil
}

// ID returns that of the worker's key.
func (w *Worker) ID() string { return trust.KeyID(trust.PublicKey(w.key)) }

// Cluster returns the ID of the last store that knew the key, or "" if the worker has not joined.
func (w *Worker) Cluster() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.saved.Cluster
}

// Join presents the token until it is accepted, or refused for good, or ctx ends. failed gets each other failure.
func (w *Worker) Join(
	ctx context.Context, dial Dialer, servers func(context.Context) []string, failed func(error),
) error {
	if w.cfg.Token == nil {
		return fmt.Errorf("%w, and there is no token", trust.ErrUnknown)
	}

	q := request{Cluster: w.cfg.Cluster, Name: w.cfg.Node, Key: trust.PublicKey(w.key), Worker: true}
	q.Signature = ed25519.Sign(w.key, q.signedText())

	a := asker{dial: dial, patience: w.cfg.Patience, authority: w.cfg.Token.Authority, key: w.cfg.Token.Key, request: q}
	if known := w.knownAuthority(); known != nil { // that of the token may have been rotated away since
		a.authority = known
	}

	accept := func(reply answer) error {
		if reply.Worker == nil {
			return errors.New("it knows nothing of workers")
		}
		return w.Remember(reply.Worker.Authority, reply.Worker.Cluster)
	}

	// Thousands may join at once, so one server is tried before all are asked.
	if all := servers(ctx); len(all) > 1 && a.askSome(ctx, all[rand.IntN(len(all)):][:1], accept) == nil {
		return nil
	}
	if err := a.presentToken(ctx, servers, accept, failed); err != nil {
		return fmt.Errorf("cluster: joining with the token: %w", err)
	}

	return nil
}

// Remember saves what a server has said. From then on a server has to prove that generation of the authority, or a
// later one. The worker leaves its present cluster for good if cluster is another one.
func (w *Worker) Remember(authority ed25519.PublicKey, cluster string) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(authority) != ed25519.PublicKeySize || authority.Equal(w.saved.Authority) && cluster == w.saved.Cluster {
		return nil
	}

	if err := w.leaveClusterFor(cluster); err != nil {
		return err
	}

	next := savedWorker{fileVersion, w.cfg.Node, authority, cluster, w.ID()}
	data, _ := json.Marshal(next) // plain fields
	if err := atomicfile.WriteSynced(filepath.Join(w.cfg.Dir, workerFile), data); err != nil {
		return fmt.Errorf("cluster: saving the node's credentials: %w", err)
	}

	w.saved = next
	return nil
}

// Secure makes the worker's side of a handshake with [Replica.SecureWorker].
func (w *Worker) Secure(raw net.Conn) (net.Conn, error) {
	return asker{authority: w.knownAuthority(), key: w.key}.proveKey(raw)
}

func (w *Worker) knownAuthority() ed25519.PublicKey {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.saved.Authority
}
