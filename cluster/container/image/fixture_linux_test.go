package image_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

type entry struct {
	tar.Header
	data string
}

func file(name, data string) entry {
	return entry{tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o644, Size: int64(len(data))}, data}
}

func dir(name string, mode int64) entry {
	return entry{Header: tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: mode}}
}

func symlink(name, target string) entry {
	return entry{Header: tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target, Mode: 0o777}}
}

func hardLink(name, target string) entry {
	return entry{Header: tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: target, Mode: 0o644}}
}

func tarOf(entries ...entry) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		check(w.WriteHeader(&e.Header))
		must(w.Write([]byte(e.data)))
	}
	check(w.Close())
	return b.Bytes()
}

// noise does not compress.
func noise(seed byte, size int) string {
	data := make([]byte, size)
	must(rand.NewChaCha8([32]byte{seed}).Read(data))
	return string(data)
}

func sha[T string | []byte](data T) string { return digest.FromBytes([]byte(data)).String() }

func gzipped(plain []byte) []byte {
	var b bytes.Buffer
	w := must(gzip.NewWriterLevel(&b, gzip.BestSpeed))
	must(w.Write(plain))
	check(w.Close())
	return b.Bytes()
}

func zstdPacked(plain []byte) []byte {
	w := must(zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest)))
	defer w.Close()
	return w.EncodeAll(plain, nil)
}

// draft is an image that a test may still change.
type draft struct {
	config   oci.Image
	manifest oci.Manifest
	blobs    map[digest.Digest][]byte
}

func newDraft(layers ...[]byte) *draft {
	d := &draft{
		blobs:  map[digest.Digest][]byte{},
		config: oci.Image{Platform: oci.Platform{OS: "linux", Architecture: runtime.GOARCH}},
	}
	d.config.RootFS.Type = "layers"

	d.manifest = oci.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.MediaTypeImageManifest}
	d.manifest.Config.MediaType = oci.MediaTypeImageConfig
	for _, plain := range layers {
		d.addLayer(plain, gzipped(plain))
	}

	return d
}

func (d *draft) addBlob(mediaType string, data []byte) oci.Descriptor {
	d.blobs[digest.FromBytes(data)] = data
	return oci.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(data), Size: int64(len(data))}
}

func (d *draft) addLayer(plain, packed []byte) *draft {
	d.manifest.Layers = append(d.manifest.Layers, d.addBlob(oci.MediaTypeImageLayerGzip, packed))
	d.config.RootFS.DiffIDs = append(d.config.RootFS.DiffIDs, digest.FromBytes(plain))
	return d
}

// seal adds the configuration and the manifest to the blobs, and returns the manifest.
func (d *draft) seal() oci.Descriptor {
	d.manifest.Config = d.addBlob(d.manifest.Config.MediaType, must(json.Marshal(d.config)))
	return d.addBlob(d.manifest.MediaType, must(json.Marshal(d.manifest)))
}

func indexOf(manifests ...oci.Descriptor) []byte {
	return must(json.Marshal(oci.Index{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageIndex,
		Manifests: manifests,
	}))
}

// registry serves images from memory.
type registry struct {
	mu       sync.Mutex
	files    map[string][]byte // by "REPOSITORY/manifests/…" and "REPOSITORY/blobs/…"
	requests []string
	sent     int // bytes of blobs

	// intercept, if set, sees each request first, and returns the writer for the usual answer, or nil if it has
	// answered.
	intercept func(http.ResponseWriter, *http.Request) http.ResponseWriter
}

// push returns the manifest. name is like "app:1".
func (r *registry) push(name string, d *draft) oci.Descriptor {
	repository, _, _ := strings.Cut(name, ":")
	manifest := d.seal()
	for id, data := range d.blobs {
		r.set(repository+"/blobs/"+id.String(), data)
	}
	r.pushManifest(name, d.blobs[manifest.Digest])
	return manifest
}

func (r *registry) pushManifest(name string, data []byte) {
	repository, tag, _ := strings.Cut(name, ":")
	r.set(repository+"/manifests/"+tag, data)
	r.set(repository+"/manifests/"+sha(data), data)
}

func (r *registry) set(path string, data []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.files == nil {
		r.files = map[string][]byte{}
	}
	r.files[path] = data
}

func (r *registry) setIntercept(f func(http.ResponseWriter, *http.Request) http.ResponseWriter) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.intercept = f
}

// takeRequests returns those since the last call, like "HEAD /v2/app/manifests/1".
func (r *registry) takeRequests() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	requests := r.requests
	r.requests = nil
	return requests
}

func (r *registry) sentBytes() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sent
}

// writerFunc replaces a response's Write.
type writerFunc struct {
	http.ResponseWriter
	write func([]byte) (int, error)
}

func (w writerFunc) Write(p []byte) (int, error) { return w.write(p) }
func (w writerFunc) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (r *registry) ServeHTTP(direct http.ResponseWriter, request *http.Request) {
	r.mu.Lock()
	r.requests = append(r.requests, request.Method+" "+request.URL.RequestURI())
	data, intercept := r.files[strings.TrimPrefix(request.URL.Path, "/v2/")], r.intercept
	r.mu.Unlock()

	var w http.ResponseWriter = writerFunc{direct, func(p []byte) (int, error) {
		r.mu.Lock()
		r.sent += len(p)
		r.mu.Unlock()
		return direct.Write(p)
	}}

	if intercept != nil {
		w = intercept(w, request)
		if w == nil {
			return
		}
	}

	if data == nil {
		http.Error(w, `{"errors":[{"code":"MANIFEST_UNKNOWN","message":"no such\nthing"}]}`, http.StatusNotFound)
		return
	}

	w.Header().Set("Docker-Content-Digest", sha(data))
	http.ServeContent(w, request, "", time.Time{}, bytes.NewReader(data))
}

// afterBytes is an intercept that calls then once an answer has had so many bytes, and cuts the answer off.
func afterBytes(limit int, then func(*http.Request)) func(http.ResponseWriter, *http.Request) http.ResponseWriter {
	return func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
		left := limit
		return writerFunc{w, func(p []byte) (int, error) {
			n, err := w.Write(p[:min(len(p), left)])
			left -= n
			if n < len(p) {
				http.NewResponseController(w).Flush()
				then(r)
				panic(http.ErrAbortHandler)
			}
			return n, err
		}}
	}
}

func cut(*http.Request)    {}
func hang(r *http.Request) { <-r.Context().Done() }

// slowly is an intercept that pauses after each piece of an answer.
func slowly(piece int, pause time.Duration) func(http.ResponseWriter, *http.Request) http.ResponseWriter {
	return func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
		return writerFunc{w, func(p []byte) (int, error) {
			for part := range slices.Chunk(p, piece) {
				if _, err := w.Write(part); err != nil {
					return 0, err
				}
				http.NewResponseController(w).Flush()
				select {
				case <-time.After(pause):
				case <-r.Context().Done():
					return 0, r.Context().Err()
				}
			}

			return len(p), nil
		}}
	}
}

// world has registries on a network in memory, and a disk for a store. It lives in a bubble.
type world struct {
	*testing.T
	net       *memnet.Net
	transport *http.Transport
	addresses sync.Map // by host name
	disk, dir string
	origin    *registry // at origin.test
}

func inWorld(t *testing.T, diskSize string, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, net: memnet.New(memnet.Config{}), disk: newDisk(t, diskSize)}
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			name, _, _ := net.SplitHostPort(address)
			if at, exists := w.addresses.Load(name); exists {
				return w.net.Host("node").DialContext(ctx, network, at.(string))
			}
			return nil, fmt.Errorf("no host %s", name)
		}

		w.transport = &http.Transport{DialContext: dial, DialTLSContext: dial} // TLS is in TestRealRegistry
		t.Cleanup(func() { w.transport.CloseIdleConnections(); w.net.Close() })

		w.dir, w.origin = w.disk+"/images", w.addRegistry("origin.test")
		test(w)
	})
}

func (w *world) addRegistry(name string) *registry {
	r, host := &registry{}, w.net.Host(name)
	server := &http.Server{Handler: r}
	go server.Serve(must(host.Listen(w.Context(), "tcp", ":80")))
	w.Cleanup(func() { server.Close() })
	w.addresses.Store(name, host.Addr().String()+":80")
	return r
}

func (w *world) open(cfg image.Config) *image.Store {
	w.Helper()
	cfg.Dir, cfg.Transport = w.dir, w.transport
	return open(w, cfg)
}

func (w *world) pull(s *image.Store, name string, o image.PullOptions) image.Image {
	w.Helper()
	img, err := s.Pull(w.Context(), name, o)
	if err != nil {
		w.Fatal(err)
	}
	return img
}

func (w *world) pullError(s *image.Store, name string, o image.PullOptions) error {
	_, err := s.Pull(w.Context(), name, o)
	return err
}

func (w *world) wantRequests(r *registry, want ...string) {
	w.Helper()
	if got := r.takeRequests(); !slices.Equal(got, want) {
		w.Errorf("the registry has had %q, want %q", got, want)
	}
}

func (w *world) wantNames(s *image.Store, want ...string) {
	w.Helper()
	var got []string
	for _, img := range s.List() {
		got = append(got, strings.TrimPrefix(img.Name, "origin.test/"))
	}
	if !slices.Equal(got, want) {
		w.Fatalf("the store has %q, want %q", got, want)
	}
}

// saying is an image with one small file.
func saying(text string) *draft { return newDraft(tarOf(file("text", text))) }

func wantSaying(t testing.TB, img image.Image, text string) {
	t.Helper()
	if len(text) > 100 {
		text = sha(text)
	}
	wantTree(t, img, "text -rw-r--r-- "+text)
}

var (
	plainly = image.PullOptions{}
	always  = image.PullOptions{Policy: image.Always}
	never   = image.PullOptions{Policy: image.Never}
)
