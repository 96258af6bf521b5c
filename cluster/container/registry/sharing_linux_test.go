package registry_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const outsideApp = "origin.test/team/app:1"

// origin is the registries outside, which send 32 KiB in 10 ms. One that is private has a layer only for a login to
// team/app at origin.test, but gives anybody the manifest, as if its author knew the digests.
type origin struct {
	picture
	isPrivate bool
	sent      atomic.Int64

	limitsLayers bool // it answers each request for the layer with 429
	limited      atomic.Int32
}

func (o *origin) RoundTrip(req *http.Request) (*http.Response, error) {
	w, data := httptest.NewRecorder(), o.find(req.URL.Path)
	_, password, _ := req.BasicAuth()
	switch isGuarded := o.isPrivate && bytes.Equal(data, o.layer); {
	case o.limitsLayers && bytes.Equal(data, o.layer):
		o.limited.Add(1)
		w.Header().Set("Retry-After", "600")
		w.WriteHeader(http.StatusTooManyRequests)
	case isGuarded && req.URL.Host != "origin.test" && req.Method == http.MethodHead:
	case isGuarded && (req.URL.Host != "origin.test" || !strings.HasPrefix(req.URL.Path, "/v2/team/app/")):
		w.WriteHeader(http.StatusNotFound)
	case isGuarded && password != "secret":
		w.Header().Set("Www-Authenticate", "Basic")
		w.WriteHeader(http.StatusUnauthorized)
	default:
		http.ServeContent(w, req, "", time.Time{}, bytes.NewReader(data))
	}

	response := w.Result()
	response.Request, response.Body = req, slowBody{response.Body, o, req}
	return response, nil
}

type slowBody struct {
	io.ReadCloser
	from *origin
	req  *http.Request
}

func (b slowBody) Read(p []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	if err := b.req.Context().Err(); err != nil {
		return 0, err
	}
	n, err := b.ReadCloser.Read(p[:min(len(p), 32<<10)])
	b.from.sent.Add(int64(n))
	return n, err
}

func (o *origin) expectSent(t *testing.T, atMost float64) {
	t.Helper()
	ratio := float64(o.sent.Load()) / float64(len(o.layer)+len(o.config)+len(o.manifest))
	t.Logf("the origin has sent %.4f times the image", ratio)
	if ratio > atMost {
		t.Error("that is more than", atMost)
	}
}

func TestFiveNodesPullOnce(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		o := &origin{picture: newPicture(8 << 20)}
		s := newSite(t, 5, o)
		var pulls sync.WaitGroup
		for _, name := range []string{"n1", "n2", "n3", "n4"} {
			pulls.Go(func() { s.members[name].expectPull(outsideApp, o.picture) })
		}

		pulls.Wait()
		time.Sleep(30 * time.Second)
		s.members["n5"].expectPull(outsideApp, o.picture)
		o.expectSent(t, 1.2)
	})
}

func TestFirstDownloadGivesUp(t *testing.T) {
	scale.Nightly(t)

	for _, how := range []string{"cancelled", "cut off"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := &origin{picture: newPicture(8 << 20)}
				s := newSite(t, 5, o)
				ctx, cancel := context.WithCancel(t.Context())
				var pulls sync.WaitGroup
				pulls.Go(func() { s.members["n5"].images.Pull(ctx, outsideApp, image.PullOptions{}) })
				time.Sleep(500 * time.Millisecond)

				for _, name := range []string{"n1", "n2", "n3", "n4"} {
					pulls.Go(func() { s.members[name].expectPull(outsideApp, o.picture) })
				}

				time.Sleep(time.Second)
				if how == "cut off" {
					s.Partition("n5")
				}

				cancel()
				pulls.Wait()
				o.expectSent(t, 1.2)
			})
		})
	}
}

func TestTagIsResolvedAtTheOrigin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := &origin{picture: newPicture(1 << 10)}
		s := newSite(t, 2, o)
		s.members["n1"].expectPull(outsideApp, o.picture)
		synctest.Wait()
		o.picture = newPicture(1 << 10)
		img := must(s.members["n2"].images.Pull(t.Context(), outsideApp, image.PullOptions{Policy: image.IfNotPresent}))
		if !bytes.Equal(must(os.ReadFile(img.Layers[0]+"/data")), o.data) {
			t.Error("the tag has moved at the origin, and a node gets the image that its peer has")
		}
	})
}

func TestSharingObeysTheOriginsRetryAfter(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		o := &origin{picture: newPicture(1 << 20)}
		s := newSite(t, 2, o)
		// Without the lease, a nearly full disk would have the image collected during the pause.
		must(s.members["n1"].images.Pull(t.Context(), outsideApp, image.PullOptions{Lease: "kept"}))
		synctest.Wait()

		o.limitsLayers = true
		for range 5 {
			_, err := s.members["n2"].images.Pull(t.Context(), outsideApp, image.PullOptions{})
			if !errors.Is(err, image.ErrRateLimited) || o.limited.Load() != 1 {
				t.Errorf("after %d refusals: %v", o.limited.Load(), err)
			}
			time.Sleep(2 * time.Minute)
		}

		o.limitsLayers = false
		s.members["n2"].expectPull(outsideApp, o.picture)
		o.expectSent(t, 1.2)
	})
}

func TestDamagedPeerFallsBackToTheOrigin(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		o := &origin{picture: newPicture(1 << 20)}
		s := newSite(t, 2, o)
		img := must(s.members["n1"].images.Pull(t.Context(), outsideApp, image.PullOptions{}))
		blob := filepath.Join(img.Layers[0], "../../../blobs", "sha256-"+digest.FromBytes(o.layer).Encoded())
		check(os.WriteFile(blob, make([]byte, len(o.layer)), 0o600))
		s.members["n2"].expectPull(outsideApp, o.picture)
		if got := s.members["n2"].images.Stats().Downloaded; got != uint64(2*len(o.layer)) {
			t.Errorf("%d bytes have arrived; want the layer from each", got)
		}
	})
}

func TestPrivateLayerNeedsTheOriginsConsent(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		o := &origin{picture: newPicture(1 << 20), isPrivate: true}
		s, login := newSite(t, 2, o), image.Credential{Registry: "origin.test", Username: "a", Password: "secret"}
		s.members["n1"].expectPull(outsideApp, o.picture, login)

		for _, name := range []string{outsideApp, "origin.test/stranger/app:1", "stranger.test/team/app:1"} {
			_, err := s.members["n2"].images.Pull(t.Context(), name, image.PullOptions{})
			if !errors.Is(err, image.ErrDenied) && !errors.Is(err, image.ErrNotFound) {
				t.Errorf("%s without a login: %v", name, err)
			}
		}

		s.members["n2"].expectPull(outsideApp, o.picture, login)
		o.expectSent(t, 1.2)
	})
}
