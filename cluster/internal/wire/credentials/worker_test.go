package credentials

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// workerFormat1 has a worker's directory in format version 1, with its token and its cluster's rows. It was written
// once, and must not be written again. Its keys are of no cluster.
func workerFormat1(t *testing.T) Config {
	dir := t.TempDir()
	must(0, os.CopyFS(dir, os.DirFS("testdata/worker1")))
	token := must(trust.ParseToken(string(must(os.ReadFile(filepath.Join(dir, "token"))))))
	return Config{Dir: dir, Node: "w1", Token: &token}
}

func TestAWorkersFormat1Opens(t *testing.T) {
	cfg := workerFormat1(t)
	w, token := must(OpenWorker(cfg)), cfg.Token.ID()
	if !IsWorker(cfg.Dir) || w.Cluster() == "" || !w.knownAuthority().Equal(cfg.Token.Authority) {
		t.Errorf("%+v", w.saved)
	}

	var rows map[string]json.RawMessage
	must(0, json.Unmarshal(must(os.ReadFile(filepath.Join(cfg.Dir, "rows.json"))), &rows))
	get := func(key string) (raftstore.KV, error) {
		if rows[key] == nil {
			return raftstore.KV{}, raftstore.ErrNotFound
		}
		return raftstore.KV{Value: rows[key]}, nil
	}

	if g, err := trust.ReadWorkerGrant(get, schema.WorkerKeys+"w1", w.ID()); err != nil || g.Name != "w1" ||
		g.JoinedWith != token {
		t.Errorf("the key: %+v, %v", g, err)
	}

	var given state.NodeInfo
	g, err := trust.ReadWorkerGrant(get, schema.WorkerTokens+token, token)
	if !errors.Is(err, trust.ErrExpired) || g.Expires.Sub(g.Created) != 24*time.Hour ||
		json.Unmarshal(g.Node, &given) != nil || given.Labels["site"] != "a" || len(given.Taints) != 1 {
		t.Errorf("the token: %+v, %v", g, err)
	}

	var n1 schema.Server
	must(0, json.Unmarshal(rows[schema.Servers+"n1"], &n1))
	if n1.ID == "" || n1.Session != 1 || !n1.TLS ||
		trust.DecodeAuthority(rows[schema.Authority]).Copies[n1.SecretKey] == nil {
		t.Errorf("the server: %+v", n1)
	}
}

func TestAWorkersDamagedLaterOrForeignFileIsRefused(t *testing.T) {
	cfg := workerFormat1(t)
	if _, err := OpenWorker(Config{Dir: cfg.Dir, Node: "w2"}); !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("under another name: %v", err)
	}

	path := filepath.Join(cfg.Dir, workerFile)
	for text, isLater := range map[string]bool{
		"":                               false,
		`{"version": 1, "name": "w1"}`:   false,
		`{"version": 2, "authority": 7}`: true,
	} {
		must(0, os.WriteFile(path, []byte(text), 0o600))
		_, err := OpenWorker(cfg)
		if err == nil || !strings.Contains(err.Error(), path) || errors.Is(err, raftstore.ErrVersion) != isLater {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// A worker presents its token again after a restore.
func TestATokenDoesNotLeadAWorkerBackToAnEarlierAuthority(t *testing.T) {
	old := Replica{Keeper: foundKeeper(t)}
	a, _ := old.snapshot()
	token := trust.NewToken(trust.Worker, trust.PublicKey(a.Key))
	w := must(OpenWorker(Config{Dir: t.TempDir(), Node: "w1", Token: &token, Patience: time.Minute}))
	must(0, w.Remember(trust.PublicKey(must(trust.NewAuthority(a)).Key), "store"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	dial := connect(t, func(c net.Conn) { _, _, _ = old.SecureWorker(c) })
	err := w.Join(ctx, dial, func(context.Context) []string { return []string{"old"} }, func(error) { cancel() })
	if !errors.Is(err, trust.ErrOtherCluster) {
		t.Error(err)
	}
}
