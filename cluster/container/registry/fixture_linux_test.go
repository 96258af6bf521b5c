package registry_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/imagetest"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	imagetest.Main(m)
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newDisk(t *testing.T, size string) string {
	t.Helper()
	imagetest.RequireIsolation(t)

	dir := t.TempDir()
	check(unix.Mount("tmpfs", dir, "tmpfs", 0, "size="+size))
	t.Cleanup(func() { check(unix.Unmount(dir, unix.MNT_DETACH)) })

	return dir
}

// site is a cluster whose nodes have a registry and an image store.
type site struct {
	*cluster.LocalCluster
	t       *testing.T
	members map[string]*member
	tune    func(*cluster.Parts) // may be nil

	nodesDir string // may be empty
}

type member struct {
	*registry.Registry
	t      *testing.T
	dir    string
	images *image.Store
	config cluster.Config // of its node
	warned atomic.Int64   // lines of its log
}

func (m *member) Write(line []byte) (int, error) {
	m.warned.Add(1)
	return len(line), nil
}

func newSite(t *testing.T, nodes int, outside http.RoundTripper) *site {
	return newSiteWithWorkers(t, nodes, 0, outside)
}

func newSiteWithWorkers(t *testing.T, nodes, workers int, outside http.RoundTripper) *site {
	return newSiteWith(t, nodes, workers, outside, func(*registry.Config) {})
}

func newSiteWith(t *testing.T, nodes, workers int, outside http.RoundTripper, change func(*registry.Config)) *site {
	return openSite(&site{t: t}, nodes, workers, outside, change)
}

func openSite(s *site, nodes, workers int, outside http.RoundTripper, change func(*registry.Config)) *site {
	t := s.t
	s.members = map[string]*member{}
	for i := range nodes + workers {
		// An image store's layers need extended attributes, which tmpfs has for ordinary users only from Linux 6.6.
		m := &member{
			t:      t,
			dir:    newDisk(t, "64m"),
			images: must(image.Open(image.Config{Dir: t.TempDir(), Transport: outside})),
		}
		t.Cleanup(func() { m.images.Close() })

		if i < nodes {
			s.members[fmt.Sprint("n", i+1)] = m
		} else {
			s.members[fmt.Sprint("w", i+1-nodes)] = m
		}
	}

	s.LocalCluster = must(cluster.Local(t.Context(), cluster.LocalConfig{
		Nodes:    nodes,
		Workers:  workers,
		InMemory: true,
		Dir:      s.nodesDir,
		Configure: func(c *cluster.Config) {
			m := s.members[c.Name]
			log := slog.New(slog.NewTextHandler(m, &slog.HandlerOptions{Level: slog.LevelWarn}))
			cfg := registry.Config{
				Dir:          m.dir,
				Logger:       log,
				Images:       m.images,
				MaxBlobBytes: 32 << 20,
				CollectAfter: 20 * time.Second,
				Users: []registry.User{
					{Name: "ci", Password: "secret"}, {Name: "reader", Password: "other", ReadOnly: true},
				},
			}
			change(&cfg)
			m.Registry = must(registry.Open(cfg))

			c.Addons = []cluster.Addon{m.Addon()}
			c.Tune = s.tune
			m.config = *c
			if workers > 0 {
				c.Run = func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
			}
		},
	}))
	t.Cleanup(func() { check(s.Close()) })

	return s
}

// holders lists the running nodes that have a blob's file.
func (s *site) holders(blob []byte) (names []string) {
	for _, n := range s.Nodes() {
		if _, err := os.Stat(s.members[n.Name()].path(blob)); err == nil {
			names = append(names, n.Name())
		}
	}
	return names
}

func (m *member) path(blob []byte) string {
	return filepath.Join(m.dir, "blobs", "sha256-"+digest.FromBytes(blob).Encoded())
}

func (m *member) files(sub string) int { return len(must(os.ReadDir(filepath.Join(m.dir, sub)))) }

func (m *member) expect(status int, method, path string, body []byte) *httptest.ResponseRecorder {
	m.t.Helper()
	req, w := httptest.NewRequest(method, path, bytes.NewReader(body)), httptest.NewRecorder()
	req.SetBasicAuth("ci", "secret")
	m.ServeHTTP(w, req)
	if w.Code != status {
		m.t.Fatalf("%s %.100s: %d %.300s; want %d", method, path, w.Code, w.Body, status)
	}
	return w
}

func (m *member) pushBlob(status int, blob []byte) {
	m.t.Helper()
	m.expect(status, "POST", "/v2/app/blobs/uploads/?digest="+digest.FromBytes(blob).String(), blob)
}

func (m *member) push(tag string, p picture) {
	m.t.Helper()
	m.pushBlob(201, p.layer)
	m.pushBlob(201, p.config)
	m.expect(201, "PUT", "/v2/app/manifests/"+tag, p.manifest)
}

func (m *member) expectPull(name string, p picture, logins ...image.Credential) {
	m.t.Helper()
	img, err := m.images.Pull(m.t.Context(), name, image.PullOptions{Policy: image.Always, Credentials: logins})
	if err != nil {
		m.t.Errorf("pull: %v", err)
	} else if data, _ := os.ReadFile(img.Layers[0] + "/data"); !bytes.Equal(data, p.data) {
		m.t.Errorf("%s has other bytes", name)
	}
}

// picture is an image with one file.
type picture struct{ data, layer, config, manifest []byte }

func newPicture(size int) picture { return newPictureFor(runtime.GOARCH, size) }

func newPictureFor(architecture string, size int) picture {
	p := picture{data: make([]byte, size)}
	rand.Read(p.data)

	// The owner's name makes each layer a new one, which a few random bytes of data do not.
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	check(w.WriteHeader(&tar.Header{Name: "data", Size: int64(size), Mode: 0o644, Uname: rand.Text()}))
	must(w.Write(p.data))
	check(w.Close())
	p.layer = layer.Bytes()
	p.config = must(json.Marshal(oci.Image{
		Platform: oci.Platform{OS: "linux", Architecture: architecture},
		RootFS:   oci.RootFS{Type: "layers", DiffIDs: []digest.Digest{digest.FromBytes(p.layer)}},
	}))

	describe := func(kind string, data []byte) oci.Descriptor {
		return oci.Descriptor{MediaType: kind, Digest: digest.FromBytes(data), Size: int64(len(data))}
	}

	p.manifest = must(json.Marshal(oci.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageManifest,
		Config:    describe(oci.MediaTypeImageConfig, p.config),
		Layers:    []oci.Descriptor{describe(oci.MediaTypeImageLayer, p.layer)},
	}))

	return p
}

func (p picture) find(path string) []byte {
	for _, blob := range [][]byte{p.layer, p.config} {
		if strings.HasSuffix(path, digest.FromBytes(blob).String()) {
			return blob
		}
	}
	return p.manifest
}
