package raftstore_test

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
)

// fixedPortNetwork binds addr, whatever it is asked for. It also hides that its network is simulated.
type fixedPortNetwork struct {
	clusterparts.Network
	addr string
}

func (n fixedPortNetwork) Listen(ctx context.Context, network, _ string) (net.Listener, error) {
	return n.Network.Listen(ctx, network, n.addr)
}

func TestPortBeyondLoopbackNeedsCredentials(t *testing.T) {
	network := memnet.New(memnet.Config{})
	defer network.Close()

	host := network.Host("a")
	addr := host.Addr().String() + ":7000"
	cfg := raftstore.Config{
		Name: "a", Dir: filepath.Join(t.TempDir(), "data"), Advertise: addr, Network: fixedPortNetwork{host, addr},
	}

	expectRejection := func(listen string) {
		t.Helper()
		cfg.Listen = listen
		s, err := raftstore.Open(cfg)
		if err == nil {
			s.Close()
		}

		var field *clusterparts.FieldError
		if !errors.As(err, &field) || field.Path != "TLS" || !strings.Contains(field.Reason, "Insecure") {
			t.Fatalf("with Listen %q, Open returned %v", listen, err)
		}
	}

	for _, listen := range []string{addr, ":7000", "0.0.0.0:7000", "[::]:7000", "a:7000"} {
		expectRejection(listen)
	}
	if _, err := os.Stat(cfg.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Open has touched the directory: %v", err)
	}

	if _, err := raftstore.Recover(cfg); !errors.Is(err, raftstore.ErrNoStore) {
		t.Errorf("Recover, which opens no port, returned %v", err)
	}

	expectRejection("127.0.0.1:7000") // the network binds elsewhere

	secret, err := raftstore.SecretTLS("a", rand.Text())
	if err != nil {
		t.Fatal(err)
	}

	cfg.Listen = addr
	secured, insecure := cfg, cfg
	secured.TLS, insecure.Insecure = secret, true
	for _, allowed := range []raftstore.Config{secured, insecure} {
		s, err := raftstore.Open(allowed)
		if err != nil {
			t.Fatal(err)
		}
		s.Close()
	}

	expectRejection(addr) // a directory that exists is no reason
}
