package registry_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const app = registry.Host + "/app:1"

func TestPushSurvivesItsNode(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 5, nil), newPicture(1<<20)
		s.members["n1"].push("1", p)
		expectCopies := func(when string) {
			t.Helper()
			for _, blob := range [][]byte{p.layer, p.config, p.manifest} {
				if holders := s.holders(blob); len(holders) != 3 {
					t.Fatalf("%s, a blob is on %v", when, holders)
				}
			}
		}

		expectCopies("after the push")
		check(s.Node("n1").Close())
		for _, n := range s.Nodes() {
			s.members[n.Name()].expectPull(app, p)
		}

		time.Sleep(20 * time.Second)
		expectCopies("after the loss of a node")
		must(s.Start("n1"))
		time.Sleep(20 * time.Second)
		expectCopies("after its return")
		check(os.Remove(s.members[s.holders(p.layer)[0]].path(p.layer)))
		time.Sleep(30 * time.Second)
		expectCopies("after the loss of a file")
	})
}

func TestPushWhileANodeIsCutOff(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 3, nil), newPicture(1000)
		s.members["n1"].push("0", newPicture(1)) // so that there are connections
		s.Partition("n3")
		time.Sleep(time.Second)
		s.members["n1"].push("1", p)
		if holders := s.holders(p.layer); !slices.Equal(holders, []string{"n1", "n2"}) {
			t.Fatal("holders:", holders)
		}

		s.Heal()
		time.Sleep(30 * time.Second)
		if holders := s.holders(p.layer); len(holders) != 3 {
			t.Fatal("holders afterwards:", holders)
		}
	})
}

func TestCollection(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, kept, deleted, late := newSite(t, 3, nil), newPicture(1000), newPicture(1000), newPicture(1000)
		m := s.members["n2"]
		m.push("1", kept)
		m.push("2", deleted)
		m.expect(202, "DELETE", "/v2/app/manifests/"+digest.FromBytes(deleted.manifest).String(), nil)
		m.expect(404, "GET", "/v2/app/manifests/2", nil)
		upload := m.expect(202, "POST", "/v2/app/blobs/uploads/", nil).Header().Get("Location")
		s.members["n3"].expect(202, "PATCH", upload, []byte("abandoned"))
		m.pushBlob(201, late.layer)
		time.Sleep(15 * time.Second)
		m.pushBlob(201, late.config)
		m.expect(201, "PUT", "/v2/app/manifests/3", late.manifest)
		time.Sleep(90 * time.Second)
		m.expect(404, "GET", upload, nil)

		for name, m := range s.members {
			blobs, uploads := m.files("blobs"), m.files("uploads")
			if blobs != 6 || uploads != 0 || m.Stats().Blobs != 6 {
				t.Errorf("%s has %d blobs and %d uploads: %+v", name, blobs, uploads, m.Stats())
			}
		}

		m.expectPull(app, kept)
		m.expectPull(registry.Host+"/app:3", late)
	})
}

func TestCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newSite(t, 1, nil).members["n1"]
		m.push("1", newPicture(1))
		for _, c := range []struct {
			user, password, method, path string
			want                         int
		}{
			{"", "", "GET", "/v2/app/manifests/1", 401},
			{"ci", "other", "GET", "/v2/", 401},
			{"ci", "", "POST", "/v2/app/blobs/uploads/", 401},
			{"reader", "other", "GET", "/v2/app/manifests/1", 200},
			{"reader", "other", "DELETE", "/v2/app/manifests/1", 403},
			{"ci", "secret", "GET", "/copies/" + digest.FromString("").String(), 404},
		} {
			req, w := httptest.NewRequest(c.method, c.path, nil), httptest.NewRecorder()
			if c.user != "" {
				req.SetBasicAuth(c.user, c.password)
			}
			m.ServeHTTP(w, req)
			if w.Code != c.want {
				t.Errorf("%v: %d", c, w.Code)
			}
		}
	})
}

func TestBadPushesLeaveNothing(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		m, p := newSite(t, 1, nil).members["n1"], newPicture(1)
		wrong := digest.FromString("other").String()
		start := func() string { return m.expect(202, "POST", "/v2/app/blobs/uploads/", nil).Header().Get("Location") }
		m.expect(400, "POST", "/v2/app/blobs/uploads/?digest="+wrong, p.layer)
		m.expect(400, "PUT", start()+"?digest="+wrong, p.layer)
		m.expect(400, "POST", "/v2/app/blobs/uploads/?digest=sha256:../x", p.layer)
		m.expect(400, "POST", "/v2/../app/blobs/uploads/", nil)
		m.expect(413, "PATCH", start(), make([]byte, 32<<20+1))
		m.expect(413, "PUT", "/v2/app/manifests/1", make([]byte, 4<<20+1))
		m.expect(400, "PUT", "/v2/app/manifests/1", []byte("{"))
		m.expect(400, "PUT", "/v2/app/manifests/1", p.manifest) // without its blobs
		if n := m.files("blobs") + m.files("uploads"); n != 0 {
			t.Errorf("%d files are left", n)
		}

		m.push("1", p)
		m.expect(400, "PUT", "/v2/app/manifests/"+wrong, p.manifest)
		m.expect(400, "PUT", "/v2/other/manifests/1", p.manifest)
	})
}

func TestLargestManifest(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		m := newSite(t, 1, nil).members["n1"]
		var parts, tags []string
		for i := range 501 {
			blob := fmt.Append(nil, i)
			m.pushBlob(201, blob)
			parts = append(parts, fmt.Sprintf(`{"digest":%q,"size":%d}`, digest.FromBytes(blob), len(blob)))
			tags = append(tags, fmt.Sprint("tag=", i))
		}

		manifest := func(layers []string) []byte {
			return fmt.Appendf(nil, `{"schemaVersion":2,"config":%s,"layers":[%s]}`, parts[0],
				strings.Join(layers, ","))
		}

		m.expect(201, "PUT", "/v2/app/manifests/last?"+strings.Join(tags[:499], "&"), manifest(parts[1:]))
		m.expect(400, "PUT", "/v2/app/manifests/1", manifest(parts))
		m.expect(202, "DELETE", "/v2/app/manifests/"+digest.FromBytes(manifest(parts[1:])).String(), nil)
	})
}

func TestFullDisk(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 3, nil), newPicture(2<<20)
		full, m := s.members["n3"], s.members["n1"]
		ballast := filepath.Join(full.dir, "ballast")
		check(os.WriteFile(ballast, make([]byte, 63<<20), 0o600))
		full.pushBlob(507, p.layer)
		m.expect(507, "PATCH", full.expect(202, "POST", "/v2/app/blobs/uploads/", nil).Header().Get("Location"),
			p.layer)
		m.pushBlob(201, p.layer)
		m.pushBlob(201, p.config)
		m.expect(507, "PUT", "/v2/app/manifests/1", p.manifest)
		m.expect(404, "GET", "/v2/app/manifests/1", nil)
		synctest.Wait()
		if full.files("uploads") != 0 {
			t.Error("uploads are left")
		}

		check(os.Remove(ballast))
		m.push("1", p)
		full.expectPull(app, p)
	})
}

func TestPushFromGo(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 3, nil), newPicture(1000)
		m := s.members["n1"]
		m.push("1", p)
		m.expectPull(app, p)
		pinned := must(m.Push(t.Context(), app, "team/copy:2"))
		s.members["n2"].expectPull(pinned, p)
		s.members["n3"].expectPull(registry.Host+"/team/copy:2", p)
		if _, err := m.Push(t.Context(), "missing", "app"); !errors.Is(err, image.ErrNotFound) {
			t.Error("a missing image:", err)
		}

		if _, err := m.Push(t.Context(), app, "App:1"); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Error("a bad name:", err)
		}

		check(s.Node("n1").Close())
		if _, err := m.Push(t.Context(), app, "app"); !errors.Is(err, clusterparts.ErrClosed) {
			t.Error("after Close:", err)
		}
	})
}

func TestOpen(t *testing.T) {
	dir := t.TempDir()
	r := must(registry.Open(registry.Config{Dir: dir}))
	if _, err := registry.Open(registry.Config{Dir: dir}); !errors.Is(err, image.ErrLocked) {
		t.Error("a second Open:", err)
	}

	check(r.Close())
	check(os.WriteFile(dir+"/format", []byte("clusterparts registry 2\n"), 0o600))
	if _, err := registry.Open(registry.Config{Dir: dir}); !errors.Is(err, image.ErrVersion) {
		t.Error("a later format:", err)
	}

	for field, cfg := range map[string]registry.Config{
		"Dir":               {Dir: filepath.Dir(dir)},
		"Users[0].Password": {Dir: dir, Users: []registry.User{{Name: "a"}}},
		"CollectAfter":      {Dir: dir, CollectAfter: -1},
	} {
		_, err := registry.Open(cfg)
		if bad, ok := errors.AsType[*clusterparts.FieldError](err); !ok || bad.Path != field {
			t.Errorf("%s: %v", field, err)
		}
	}
}

func TestReadFromAnotherHolder(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 3, nil), newPicture(1<<20)
		s.members["n1"].push("1", p)
		check(os.Remove(s.members["n1"].path(p.layer)))
		check(os.Truncate(s.members["n2"].path(p.layer), 1000))

		for range 16 { // the holders are asked in any order
			got := s.members["n1"].expect(200, "GET", "/v2/app/blobs/"+digest.FromBytes(p.layer).String(), nil)
			if !bytes.Equal(got.Body.Bytes(), p.layer) {
				t.Fatal("other bytes:", got.Body.Len())
			}
		}
	})
}

// After a restore on new machines the rows name holders whose disks are empty, until each has swept.
func TestBlobThatEveryHolderLacks(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 4, nil), newPicture(1000)
		m, layer := s.members["n1"], digest.FromBytes(p.layer).String()
		m.push("1", p)
		m.expectPull(app, p)

		emptyDisks := func() {
			for _, blob := range [][]byte{p.layer, p.config, p.manifest} {
				for _, name := range s.holders(blob) {
					check(os.Remove(s.members[name].path(blob)))
				}
			}
		}

		emptyDisks()
		for _, m := range s.members {
			m.expect(404, "HEAD", "/v2/app/blobs/"+layer, nil)
			m.expect(404, "GET", "/v2/app/manifests/1", nil)
			m.expect(202, "POST", "/v2/other/blobs/uploads/?from=app&mount="+layer, nil)
		}

		for _, m := range s.members {
			m.expect(400, "PUT", "/v2/app/manifests/1", p.manifest)
		}

		must(m.Push(t.Context(), app, "app:1"))
		if holders := s.holders(p.layer); len(holders) != 3 {
			t.Error("holders after the push:", holders)
		}

		for _, m := range s.members {
			m.expect(200, "HEAD", "/v2/app/blobs/"+layer, nil)
			m.expect(201, "POST", "/v2/other/blobs/uploads/?from=app&mount="+layer, nil)
		}

		emptyDisks()
		time.Sleep(30 * time.Second) // for the sweeps
		for name, m := range s.members {
			if lines := m.warned.Load(); lines > 0 {
				t.Errorf("%s has logged %d warnings", name, lines)
			}
		}
	})
}

func TestBlobOfASilentHolderIsNotDenied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 3, nil), newPicture(1000)
		s.members["n3"].pushBlob(201, p.layer)
		check(s.members["n3"].Close()) // its node stays up
		s.members["n1"].expect(503, "HEAD", "/v2/app/blobs/"+digest.FromBytes(p.layer).String(), nil)
	})
}
