package image_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func wantField(t testing.TB, err error, path string) {
	t.Helper()
	if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
		t.Errorf("got %v, want an error of the field %s", err, path)
	}
}

func TestBadArguments(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		_, err := image.Open(image.Config{})
		wantField(w, err, "Dir")
		for path, cfg := range map[string]image.Config{
			"Platform":        {Platform: "windows/amd64"},
			"MaxImageBytes":   {MaxImageBytes: -1},
			"MaxExpansion":    {MaxExpansion: -2},
			"CollectFrom":     {CollectFrom: 101},
			"CollectTo":       {CollectTo: 90},
			"PlainHTTP[0]":    {PlainHTTP: []string{"http://r.test"}},
			`Mirrors["hub"]`:  {Mirrors: map[string][]string{"hub": nil}},
			`Mirrors["*"][0]`: {Mirrors: map[string][]string{"*": {"https://a:b@m.test"}}},
		} {
			cfg.Dir = w.dir
			_, err := image.Open(cfg)
			wantField(w, err, path)
		}

		s := w.open(image.Config{})
		for _, name := range []string{
			"",
			"App",
			"app:",
			"app@sha256:12",
			"https://origin.test/app",
			"origin.test/../app",
			" app",
			strings.Repeat("a", megabyte),
		} {
			wantField(w, w.pullError(s, name, plainly), "name")
			wantField(w, s.Remove(w.Context(), name), "name")
		}

		wantField(w, w.pullError(s, "origin.test/app", image.PullOptions{Policy: "always"}), "Policy")
		wantField(w, w.pullError(s, "origin.test/app", image.PullOptions{Lease: "../x"}), "Lease")
		wantField(w, s.Release(""), "lease")
		wantError(w, s.Remove(w.Context(), "origin.test/app"), image.ErrNotFound)
		w.wantRequests(w.origin)
	})
}

func TestOpenAndClose(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		_, err := image.Open(image.Config{Dir: w.dir})
		wantError(w, err, image.ErrLocked)
		_, err = image.Open(image.Config{Dir: w.disk})
		wantField(w, err, "Dir")
		withRoot(w, w.unpack(s, tarOf()), func(root string) {
			_, err = image.Open(image.Config{Dir: root + "/images"})
		})
		wantField(w, err, "Dir")

		check(errors.Join(s.Err(), s.Close(), s.Close()))
		<-s.Done()
		for _, err := range []error{
			s.Err(),
			w.pullError(s, "origin.test/app:1", plainly),
			s.Remove(w.Context(), "origin.test/app:1"),
			s.Release("a"),
		} {
			wantError(w, err, clusterparts.ErrClosed)
		}

		if !isUserNamespace() {
			check(os.Chown(w.dir+"/format", 1000, 1000))
			_, err = image.Open(image.Config{Dir: w.dir})
			wantField(w, err, "Dir")
			check(os.Chown(w.dir+"/format", 0, 0))
		}

		check(os.WriteFile(w.dir+"/format", []byte("clusterparts images 2\n"), 0o600))
		_, err = image.Open(image.Config{Dir: w.dir})
		wantError(w, err, image.ErrVersion, "images 2")
	})
}

func TestLeaseOutlivesNameAndRestart(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		w.origin.push("app:1", saying("old"))
		old := w.pull(s, "origin.test/app:1", image.PullOptions{Lease: "pod"})
		w.origin.push("app:1", saying("new"))
		w.pull(s, "origin.test/app:1", always)
		check(s.Remove(w.Context(), "origin.test/app:1"))
		s.Close()

		s = w.open(image.Config{})
		time.Sleep(3 * time.Hour)
		wantSaying(w, old, "old")
		if got := s.Leases(); !slices.Equal(got, []string{"pod"}) || s.Stats().Bytes != old.Bytes {
			w.Errorf("leases %q, %+v", got, s.Stats())
		}
		check(errors.Join(s.Release("pod"), s.Release("pod")))
		time.Sleep(63 * time.Minute)
		wantEmpty(w, w.dir)
	})
}

func TestRemoveKeepsWhatIsShared(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s, base := w.open(image.Config{}), tarOf(file("base", "x"))
		w.origin.push("a:1", newDraft(base, tarOf(file("a", "x"))))
		w.origin.push("b:1", newDraft(base, tarOf(file("b", "x"))))

		a, b := w.pull(s, "origin.test/a:1", plainly), w.pull(s, "origin.test/b:1", plainly)
		if a.Layers[0] != b.Layers[0] || s.Stats().Bytes >= a.Bytes+b.Bytes {
			w.Errorf("nothing is shared: %v, %v", a, b)
		}

		check(s.Remove(w.Context(), a.Name))
		wantTree(w, b, "b -rw-r--r-- x", "base -rw-r--r-- x")
		check(s.Remove(w.Context(), b.Name))
		wantEmpty(w, w.dir)
	})
}

// fill takes so many bytes of the disk, or all that is left.
func (w *world) fill(name string, bytes int) {
	os.WriteFile(w.disk+"/"+name, make([]byte, bytes), 0o600)
}

// pullMegabytes pulls images that take a megabyte each, a minute apart.
func (w *world) pullMegabytes(s *image.Store, names ...string) {
	for _, name := range names {
		w.origin.push(name, saying(noise(name[0], megabyte/2-20_000)))
		w.pull(s, "origin.test/"+name, plainly)
		time.Sleep(time.Minute)
	}
}

func TestLongestUnusedImagesAreCollected(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "30m", func(w *world) {
		s := w.open(image.Config{})
		must(s.Import(w.Context(), layoutOf(saying("x"), "origin.test/imported:1"), image.ImportOptions{}))
		w.pullMegabytes(s, "a:1", "b:1", "c:1", "d:1", "e:1", "f:1")
		w.pull(s, "origin.test/a:1", image.PullOptions{Lease: "pod"})
		time.Sleep(time.Minute)
		w.pull(s, "origin.test/c:1", plainly)
		w.fill("84%", 19*megabyte+megabyte/4)
		time.Sleep(time.Hour)
		w.wantNames(s, "a:1", "b:1", "c:1", "d:1", "e:1", "f:1", "imported:1")

		s.Close()
		s = w.open(image.Config{})
		w.fill("86%", megabyte/2)
		time.Sleep(61 * time.Second)
		w.wantNames(s, "a:1", "c:1", "e:1", "f:1", "imported:1")

		w.pull(s, "origin.test/f:1", plainly)
		w.fill("100%", 30*megabyte)
		time.Sleep(61 * time.Second)
		w.wantNames(s, "a:1", "f:1", "imported:1") // f may be about to run
		time.Sleep(time.Hour)
		w.wantNames(s, "a:1", "imported:1")
		if got := s.Stats().Collected; got != 5 {
			w.Errorf("%d were collected", got)
		}
	})
}

func TestPullMakesRoom(t *testing.T) {
	scale.Gate(t)

	for name, text := range map[string]string{
		"for what is packed":   noise(1, 2*megabyte),
		"for what is unpacked": strings.Repeat("x", 4*megabyte-megabyte/4),
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "8m", func(w *world) {
				s := w.open(image.Config{CollectFrom: 100})
				w.pullMegabytes(s, "a:1", "b:1", "c:1", "d:1", "e:1")
				w.origin.push("large:1", saying(text))
				wantSaying(w, w.pull(s, "origin.test/large:1", plainly), text)
				w.wantNames(s, "b:1", "c:1", "d:1", "e:1", "large:1")
			})
		})
	}
}

func TestImageThatCannotFitCostsNoOther(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "8m", func(w *world) {
		s := w.open(image.Config{CollectFrom: 100})
		w.pullMegabytes(s, "a:1", "b:1")
		w.fill("filler", 5*megabyte+megabyte/2)
		time.Sleep(time.Hour)
		w.origin.push("large:1", saying(noise(1, 2*megabyte)))
		wantError(w, w.pullError(s, "origin.test/large:1", plainly), image.ErrDiskFull, "at most")
		w.wantNames(s, "a:1", "b:1")
		must(s.Import(w.Context(), layoutOf(saying(noise(1, megabyte*2/3)), "origin.test/fits:1"),
			image.ImportOptions{}))
		w.wantNames(s, "b:1", "fits:1")
	})
}

func TestDiskFillsAtEachStepOfAPull(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "1m", func(w *world) {
		s := w.open(image.Config{})
		w.origin.push("kept:1", saying("kept"))
		w.pull(s, "origin.test/kept:1", image.PullOptions{Lease: "pod"})
		before := storedFiles(w.dir)
		w.origin.push("app:1", newDraft(tarOf(file("a", noise(1, 20_000))),
			tarOf(file("b", strings.Repeat("b", 20_000)), hardLink("c", "a"))))
		w.fill("filler", megabyte)

		// That works on a full disk.
		w.pull(s, "origin.test/kept:1", image.PullOptions{Policy: image.Always, Lease: "other"})
		check(s.Release("other"))
		for failures := 0; ; failures++ {
			err := w.pullError(s, "origin.test/app:1", plainly)
			if err == nil && failures > 20 {
				break
			}
			wantError(w, err, image.ErrDiskFull)
			if !slices.Equal(storedFiles(w.dir), before) {
				w.Fatalf("with %d free pages, the store has %q", failures, storedFiles(w.dir))
			}
			check(os.Truncate(w.disk+"/filler", must(os.Stat(w.disk+"/filler")).Size()-4096))
		}

		w.fill("rest", megabyte)
		s.Close()
		check(w.open(image.Config{}).Remove(w.Context(), "origin.test/app:1"))
	})
}

// What a crash of the machine or a hand may do to one file costs a pull at most.
func TestDamageIsMended(t *testing.T) {
	scale.Gate(t)

	for name, damage := range map[string]func(path string) error{
		"removed": os.RemoveAll,
		"overwritten": func(path string) error {
			if strings.Contains(path, "/layers/") {
				return os.Remove(path + "/size")
			}
			return os.WriteFile(path, make([]byte, must(os.Stat(path)).Size()), 0o600)
		},
	} {
		for i := range 6 { // a record, a lease, a layer and three blobs
			t.Run(fmt.Sprint(name, i), func(t *testing.T) {
				inWorld(t, "16m", func(w *world) {
					s := w.open(image.Config{})
					w.origin.push("app:1", saying("x"))
					running := w.pull(s, "origin.test/app:1", image.PullOptions{Lease: "pod"})
					s.Close()
					path := storedFiles(w.dir)[i]
					check(damage(path))
					s = w.open(image.Config{})

					if strings.Contains(path, "/blobs/") && name == "removed" {
						time.Sleep(2 * time.Hour)
						wantSaying(w, running, "x")
					}

					w.pull(s, "origin.test/app:1", plainly)
					s.Close()
					wantSaying(w, w.pull(w.open(image.Config{}), "origin.test/app:1", never), "x")
				})
			})
		}
	}
}

func TestCopyWithoutAttributesIsUnpackedAgain(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		w.unpack(s, tarOf(file("d/deleted", "x")), tarOf(file("d/.wh..wh..opq", "")))
		check(errors.Join(s.Close(), os.CopyFS(w.disk+"/copy", os.DirFS(w.dir))))
		w.dir = w.disk + "/copy"
		wantTree(w, w.pull(w.open(image.Config{}), "origin.test/app:1", never), "d drwxr-xr-x")
	})
}

func TestLeftoversGiveWayAtOnce(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "8m", func(w *world) {
		s := w.open(image.Config{})
		for seed := range byte(4) {
			text := noise(seed, megabyte*3/2)
			wantSaying(w, w.unpack(s, tarOf(file("text", text))), text) // the tag moves, and only two such images fit
		}
	})
}

func TestLeftoversGoEvenIfTheProgramRunsBriefly(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		w.open(image.Config{}).Close()
		check(errors.Join(os.WriteFile(w.dir+"/partial/x", nil, 0o600),
			os.Chtimes(w.dir+"/partial/x", time.Time{}, time.Now().Add(-2*time.Hour))))
		w.open(image.Config{})
		synctest.Wait()
		wantEmpty(w, w.dir)
	})
}

func TestPullBesideRemove(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "16m", func(w *world) {
		s, base := w.open(image.Config{}), tarOf(file("base", "x"))
		var callers sync.WaitGroup
		for i := range 4 {
			name, lease := fmt.Sprint("app:", i%2), fmt.Sprint(i)
			w.origin.push(name, newDraft(base, tarOf(file("name", name))))
			callers.Go(func() {
				for range scale.N(500) {
					img := must(s.Pull(w.Context(), "origin.test/"+name, image.PullOptions{Lease: lease}))
					s.Remove(w.Context(), img.Name)
					must(os.Stat(img.Layers[0] + "/base"))
					must(os.Stat(img.Layers[1] + "/name"))
					check(s.Release(lease))
				}
			})
		}

		callers.Wait()
		time.Sleep(2 * time.Hour)
		wantEmpty(w, w.dir)
	})
}

func TestDamagedPartIsDownloadedAgain(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "16m", func(w *world) {
		text, s := noise(1, megabyte), w.open(image.Config{})
		w.origin.push("app:1", saying(text))
		w.origin.setIntercept(afterBytes(5000, cut))
		if w.pullError(s, "origin.test/app:1", plainly) == nil {
			w.Fatal("no error")
		}
		check(os.WriteFile(must(filepath.Glob(w.dir + "/partial/*"))[0], make([]byte, 9000), 0o600))
		w.origin.setIntercept(nil)
		wantSaying(w, w.pull(s, "origin.test/app:1", plainly), text)
	})
}

// testdata/v1 was written by the first version. It lacks the unpacked layers, which git cannot keep.
func TestFormat1Opens(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		check(os.CopyFS(w.dir, os.DirFS("testdata/v1")))
		s := w.open(image.Config{Platform: "linux/amd64"})
		w.wantNames(s, "imported:1", "private:1")
		wantSaying(w, w.pull(s, "origin.test/imported:1", always), "imported")
		wantError(w, w.pullError(s, "origin.test/private:1", never), image.ErrDenied)
		img := w.pull(s, "origin.test/private:1", as(ann))
		wantSaying(w, img, "private")
		w.wantRequests(w.origin)

		// Containers that outlive an upgrade have their layers mounted from here.
		got := filepath.Base(filepath.Dir(img.Layers[0]))
		if !isUserNamespace() && got != "bncdBTvna8WPJguLq_CFww" || !slices.Equal(s.Leases(), []string{"pod"}) {
			w.Errorf("the layer is in %s; leases: %q", got, s.Leases())
		}
	})
}
