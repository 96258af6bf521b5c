package image_test

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestPullUnpacksEachCompression(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		a, b, c := tarOf(file("a", "gzip")), tarOf(file("b", "zstd")), tarOf(file("c", "plain"))
		d := newDraft(a).addLayer(b, zstdPacked(b)).addLayer(c, c)
		d.config.Config = oci.ImageConfig{
			Entrypoint: []string{"/app"},
			Cmd:        []string{"-v"},
			Env:        []string{"A=1"},
			User:       "7:8",
			WorkingDir: "/w",
			StopSignal: "SIGQUIT",
			Volumes:    map[string]struct{}{"/z": {}, "/data": {}},
			Labels:     map[string]string{"k": "v"},
		}

		manifest := w.addRegistry("registry-1.docker.io").push("library/app:latest", d)
		img := w.pull(w.open(image.Config{}), "app", plainly)
		wantTree(w, img, "a -rw-r--r-- gzip", "b -rw-r--r-- zstd", "c -rw-r--r-- plain")
		want := image.Image{
			Name:       "docker.io/library/app:latest",
			Digest:     manifest.Digest.String(),
			ID:         d.manifest.Config.Digest.String(),
			Layers:     img.Layers,
			UserXattr:  isUserNamespace(),
			Bytes:      img.Bytes,
			LastUsed:   time.Now(),
			Entrypoint: []string{"/app"},
			Cmd:        []string{"-v"},
			Env:        []string{"A=1"},
			User:       "7:8",
			WorkingDir: "/w",
			StopSignal: "SIGQUIT",
			Volumes:    []string{"/data", "/z"},
			Labels:     map[string]string{"k": "v"},
		}
		if !reflect.DeepEqual(img, want) || img.Bytes < 3*4096 {
			w.Errorf("got %+v\nwant %+v", img, want)
		}
	})
}

func TestPolicies(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		first := w.origin.push("app:1", saying("first"))
		wantError(w, w.pullError(s, "origin.test/app:1", never), image.ErrNotFound, "Never")
		w.wantRequests(w.origin)
		w.pull(s, "origin.test/app:1", plainly)
		w.origin.takeRequests()

		for _, name := range []string{
			"origin.test/app:1",
			"origin.test/app@" + first.Digest.String(),
			"origin.test/app:other@" + first.Digest.String(),
		} {
			wantSaying(w, w.pull(s, name, plainly), "first")
			wantSaying(w, w.pull(s, name, never), "first")
		}

		w.wantRequests(w.origin)
		w.pull(s, "origin.test/app:1", always)
		w.wantRequests(w.origin, "HEAD /v2/app/manifests/1")

		w.origin.push("app:1", saying("second"))
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), "first")
		wantSaying(w, w.pull(s, "origin.test/app:1", always), "second")
		wantSaying(w, w.pull(s, "origin.test/app@"+first.Digest.String(), plainly), "first")

		w.origin.set("app/manifests/1", nil)
		wantError(w, w.pullError(s, "origin.test/app:1", always), image.ErrNotFound, "origin.test/app:1", "404",
			"no such?thing")
		wantError(w, w.pullError(s, "origin.test/other@"+first.Digest.String(), plainly), image.ErrNotFound)
		if got := s.Stats(); got.Pulls != 6 || got.FailedPulls != 2 || got.Images != 2 {
			w.Errorf("%+v", got)
		}
	})
}

func TestResolveFollowsATagAndPullsNothing(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		expect := func(name string, want oci.Descriptor) {
			w.Helper()
			if got, err := s.Resolve(w.Context(), name); got != want.Digest.String() {
				w.Errorf("%s is %q, %v; want %s", name, got, err, want.Digest)
			}
		}

		first := w.origin.push("app:1", saying("first"))
		w.pull(s, "origin.test/app:1", plainly)
		second := w.origin.push("app:1", saying("second"))
		w.origin.takeRequests()

		expect("origin.test/app:1", second)
		expect("origin.test/app:1@"+first.Digest.String(), first)
		w.wantRequests(w.origin, "GET /v2/app/manifests/1")

		wantSaying(w, w.pull(s, "origin.test/app:1@"+second.Digest.String(), plainly), "second")
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), "first")

		_, err := s.Resolve(w.Context(), "origin.test/app:2")
		wantError(w, err, image.ErrNotFound, "origin.test/app:2")
	})
}

func TestPlatformIsChosen(t *testing.T) {
	for platform, want := range map[string]string{
		"linux/amd64":  "amd64",
		"linux/arm64":  "arm64v8",
		"linux/arm/v7": "armv7",
		"linux/arm/v6": "armv5",
		"linux/s390x":  "",
	} {
		inWorld(t, "16m", func(w *world) {
			var manifests []oci.Descriptor
			for _, text := range []string{
				"unknown/unknown/", "windows/amd64/", "linux/386/", "linux/arm/v5", "linux/arm/v7", "linux/arm64/v8",
				"linux/amd64/",
			} {
				p := strings.Split(text, "/")
				d := saying(p[1] + p[2])
				d.config.Platform = oci.Platform{OS: p[0], Architecture: p[1], Variant: p[2]}
				m := w.origin.push("app:"+p[0]+p[1], d)
				m.Platform = &d.config.Platform
				manifests = append(manifests, m)
			}

			inner := indexOf(manifests...)
			outer := indexOf(oci.Descriptor{
				MediaType: oci.MediaTypeImageIndex,
				Digest:    newDraft().addBlob("", inner).Digest,
				Size:      int64(len(inner)),
			})

			w.origin.pushManifest("app:inner", inner)
			w.origin.pushManifest("app:1", outer)
			s := w.open(image.Config{Platform: platform})
			wantError(w, w.pullError(s, "origin.test/app:windowsamd64", plainly), image.ErrPlatform, "windows/amd64")

			if want == "" {
				wantError(w, w.pullError(s, "origin.test/app:1", plainly), image.ErrPlatform, "wanted linux/s390x",
					"linux/arm/v7")
				return
			}

			s.Close()
			other := w.open(image.Config{Platform: "linux/386"})
			wantSaying(w, w.pull(other, "origin.test/app:1", plainly), "386")
			other.Close()
			img := w.pull(w.open(image.Config{Platform: platform}), "origin.test/app:1", plainly)
			wantSaying(w, img, want)
			if img.Digest != sha(outer) {
				w.Errorf("the digest is %s, not that of the index", img.Digest)
			}
		})
	}
}

func TestMirrorsComeFirstAndMayFail(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		empty, liar, good := w.addRegistry("empty.test"), w.addRegistry("liar.test"), w.addRegistry("good.test")
		s := w.open(image.Config{Mirrors: map[string][]string{
			"*":           {"https://gone.test", "http://empty.test", "https://liar.test", "https://good.test/proxy/"},
			"direct.test": {},
		}})
		d := saying("one")
		liar.push("app:1", d)
		liar.set("app/blobs/"+d.manifest.Layers[0].Digest.String(), make([]byte, d.manifest.Layers[0].Size))
		good.push("proxy/app:1", d)
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), "one")
		w.wantRequests(empty, "GET /v2/app/manifests/1?ns=origin.test")
		w.wantRequests(w.origin)

		w.origin.push("app:2", saying("two"))
		wantSaying(w, w.pull(s, "origin.test/app:2", plainly), "two")
		wantError(w, w.pullError(s, "origin.test/app:3", plainly), image.ErrNotFound, "origin.test answers")

		w.origin.push("v2/app:1", saying("not app"))
		liar.pushManifest("v2/app:1", make([]byte, 5*megabyte))
		wantSaying(w, w.pull(s, "origin.test/v2/app:1", plainly), "not app")

		empty.takeRequests()
		w.addRegistry("direct.test").push("app:1", d)
		w.pull(s, "direct.test/app:1", plainly)
		w.wantRequests(empty)
	})
}

func TestHabitsOfRegistriesAndBuilders(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		d, s := saying("x"), w.open(image.Config{Platform: "linux/riscv64"})
		// An old Docker; a cross build.
		d.manifest.Config.MediaType, d.config.Architecture = "application/octet-stream", "amd64"
		m := w.origin.push("app:0", d)
		m.Platform = &oci.Platform{OS: "linux", Architecture: "riscv64"}
		w.origin.pushManifest("app:1", indexOf(m))

		w.origin.setIntercept(func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if r.Method == http.MethodHead {
				w.WriteHeader(http.StatusMethodNotAllowed)
				return nil
			}
			return w
		})

		w.pull(s, "origin.test/app:1", always)
		wantSaying(w, w.pull(s, "origin.test/app:1", always), "x")
	})
}

const megabyte = 1 << 20

func TestPullResumes(t *testing.T) {
	scale.Gate(t)

	text := noise(1, megabyte)
	for name, intercept := range map[string]func(http.ResponseWriter, *http.Request) http.ResponseWriter{
		"cut":     afterBytes(50_000, cut),
		"stalled": afterBytes(50_000, hang),
		"slow":    slowly(11_000, 25*time.Second),
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				w.origin.push("app:1", saying(text))
				w.origin.setIntercept(intercept)
				wantSaying(w, w.pull(w.open(image.Config{}), "origin.test/app:1", plainly), text)
				if sent := w.origin.sentBytes(); sent > megabyte*11/10 {
					w.Errorf("%d bytes were sent", sent)
				}
			})
		})
	}
}

func TestPullGivesUpWithoutProgress(t *testing.T) {
	scale.Gate(t)

	for name, c := range map[string]struct {
		intercept func(http.ResponseWriter, *http.Request) http.ResponseWriter
		says      string
	}{
		"trickle": {slowly(1000, 10*time.Second), "less than 10000 bytes have arrived in 30s"},
		"no ranges": {func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
			r.Header.Del("Range")
			return afterBytes(100_000, cut)(w, r)
		}, "unexpected EOF"},
		"overloaded": {func(w http.ResponseWriter, _ *http.Request) http.ResponseWriter { w.WriteHeader(429); return nil }, "429 Too Many Requests"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				text, s, start := noise(1, megabyte), w.open(image.Config{}), time.Now()
				w.origin.push("app:1", saying(text))
				w.origin.setIntercept(c.intercept)

				err := w.pullError(s, "origin.test/app:1", plainly)
				if err == nil || !strings.Contains(err.Error(), c.says) || time.Since(start) > 5*time.Minute {
					w.Fatalf("after %v: %v", time.Since(start), err)
				}

				time.Sleep(time.Minute)
				w.origin.setIntercept(func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
					r.Header.Del("Range")
					return w
				})

				wantSaying(w, w.pull(s, "origin.test/app:1", plainly), text)
			})
		})
	}
}

func TestPullGoesOnAfterClose(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		text, s := noise(1, megabyte), w.open(image.Config{})
		w.origin.push("app:1", saying(text))
		w.origin.setIntercept(afterBytes(megabyte/2, hang))
		failed := make(chan error)
		go func() { failed <- w.pullError(s, "origin.test/app:1", plainly) }()
		time.Sleep(time.Second)
		s.Close()
		wantError(w, <-failed, clusterparts.ErrClosed)
		w.origin.setIntercept(nil)
		s = w.open(image.Config{})
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), text)
		if got := s.Stats().Downloaded; got > megabyte*51/100 {
			w.Errorf("%d bytes were downloaded again", got)
		}
	})
}

func TestPullsShareADownloadAndOutliveEachOther(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "16m", func(w *world) {
		base, s := tarOf(file("base", noise(1, megabyte))), w.open(image.Config{})
		w.origin.setIntercept(slowly(32<<10, 100*time.Millisecond))

		names := []string{"a:1", "b:1", "c:1", "d:1"}
		for _, name := range names {
			w.origin.push(name, newDraft(base, tarOf(file("name", name))))
		}

		var pulls sync.WaitGroup
		impatient, cancel := context.WithTimeout(w.Context(), 2*time.Second)
		defer cancel()

		pulls.Go(func() {
			if _, err := s.Pull(impatient, "origin.test/a:1", plainly); !errors.Is(err, context.DeadlineExceeded) {
				w.Errorf("the first pull: %v", err)
			}
		})

		time.Sleep(time.Second)
		for _, name := range slices.Repeat(names, 2) {
			pulls.Go(func() {
				if err := w.pullError(s, "origin.test/"+name, plainly); err != nil {
					w.Error(err)
				}
			})
		}

		pulls.Wait()
		w.wantNames(s, names...)
		if sent := w.origin.sentBytes(); sent > megabyte*11/10 {
			w.Errorf("%d bytes were sent", sent)
		}
	})
}

func TestStalledPullBlocksNoOther(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "16m", func(w *world) {
		text, s, stalled := noise(1, megabyte), w.open(image.Config{}), w.addRegistry("stalled.test")
		stalled.push("app:1", saying(text))
		stalled.setIntercept(afterBytes(5000, hang))
		w.origin.push("app:1", saying(text))
		ctx, cancel := context.WithCancel(w.Context())
		failed := make(chan error)
		go func() { _, err := s.Pull(ctx, "stalled.test/app:1", plainly); failed <- err }()
		synctest.Wait()
		start := time.Now()
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), text)
		cancel()
		wantError(w, <-failed, context.Canceled)
		if time.Since(start) > 0 {
			w.Errorf("it took %v", time.Since(start))
		}
	})
}

func TestProgress(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		w.origin.push("app:1", newDraft(tarOf(file("small", "x")), tarOf(file("large", noise(1, megabyte)))))
		w.origin.setIntercept(slowly(32<<10, 100*time.Millisecond))
		var seen []image.Progress
		w.pull(w.open(image.Config{}), "origin.test/app:1", image.PullOptions{
			Progress: func(p image.Progress) { seen = append(seen, p) },
		})
		if len(seen) < 5 || seen[2].String() != "0.5 of 1.0 MB downloaded, 1 of 2 layers unpacked" {
			w.Fatalf("%v", seen)
		}

		for i, p := range seen[1:] {
			if p.Bytes <= seen[i].Bytes || p.Bytes > p.TotalBytes {
				w.Errorf("%v follows %v", p, seen[i])
			}
		}
	})
}
