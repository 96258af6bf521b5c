package image_test

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/containerd/containerd/v2/pkg/archive"
	"github.com/opencontainers/go-digest"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (w *world) unpack(s *image.Store, layers ...[]byte) image.Image {
	w.Helper()
	w.origin.push("app:1", newDraft(layers...))
	return w.pull(s, "origin.test/app:1", always)
}

func TestLayersStack(t *testing.T) {
	scale.Gate(t)

	base := []entry{dir("d", 0o750), file("d/old", "1"), file("f", "1")}
	for name, c := range map[string]struct {
		above [][]entry
		want  []string
	}{
		"whiteout":                 {[][]entry{{file(".wh.f", ""), file("d/.wh.old", "")}}, []string{"d drwxr-x---"}},
		"whiteout of a whole tree": {[][]entry{{file("d/.wh.old", ""), file(".wh.d", "")}}, []string{"f -rw-r--r-- 1"}},
		"opaque comes last": {[][]entry{{file("d/e/new", "2"), file("d/.wh..wh..opq", ""), file(".wh.f", "")}},
			[]string{"d drwxr-x---", "d/e drwxr-xr-x", "d/e/new -rw-r--r-- 2"}},
		"opaque root":              {[][]entry{{file(".wh..wh..opq", ""), file("g", "2")}}, []string{"g -rw-r--r-- 2"}},
		"whiteout, then directory": {[][]entry{{file(".wh.d", ""), dir("d", 0o700)}}, []string{"d drwx------", "f -rw-r--r-- 1"}},
		"directory, then whiteout": {[][]entry{{dir("d", 0o700), file("d/new", "2"), file(".wh.d", "")}},
			[]string{"d drwx------", "d/new -rw-r--r-- 2", "f -rw-r--r-- 1"}},
		"opaque is not inherited": {[][]entry{{file("d/.wh..wh..opq", ""), file("d/a", "2")}, {file("d/b", "3")}},
			[]string{"d drwxr-x---", "d/a -rw-r--r-- 2", "d/b -rw-r--r-- 3", "f -rw-r--r-- 1"}},
		"hard link into a lower layer": {[][]entry{{file(".wh.d", ""), hardLink("g", "f")}}, []string{"f -rw-r--r-- 1", "g -rw-r--r-- 1"}},
		"through a lower link": {[][]entry{{symlink("f", "/d")}, {file("f/new", "2")}},
			[]string{"d drwxr-x---", "d/new -rw-r--r-- 2", "d/old -rw-r--r-- 1", "f Lrwxrwxrwx /d"}},
		"one layer twice": {[][]entry{{file(".wh.f", "")}, base}, []string{"d drwxr-x---", "d/old -rw-r--r-- 1", "f -rw-r--r-- 1"}},
		"implied directories": {[][]entry{{file("/d/e/g", "2"), file("./.wh.f", "")}},
			[]string{"d drwxr-x---", "d/e drwxr-xr-x", "d/e/g -rw-r--r-- 2", "d/old -rw-r--r-- 1"}},
		"device": {
			[][]entry{
				{
					file(".wh.d", ""),
					{Header: tar.Header{Typeflag: tar.TypeBlock, Name: "disk", Mode: 0o666, Devmajor: 8}},
				},
			},
			[]string{"f -rw-r--r-- 1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			defer unix.Umask(unix.Umask(0o077))
			inWorld(t, "16m", func(w *world) {
				w.dir = w.disk + `/a,b:c d\e`
				s, alone, onOverlay := w.open(image.Config{}), [][]byte{tarOf(base...)}, [][]byte{tarOf(base...)}
				for _, entries := range c.above {
					alone = append(alone, tarOf(entries...))
					onOverlay = append(onOverlay, tarOf(file("x", "")),
						tarOf(append([]entry{hardLink("y", "x")}, entries...)...))
				}
				wantTree(w, w.unpack(s, alone...), c.want...)
				wantTree(w, w.unpack(s, append(onOverlay, tarOf(file(".wh.x", ""), file(".wh.y", "")))...), c.want...)
			})
		})
	}
}

// standIn is what a snapshot calls ".wh.f". Stored layers have this name, and the records in the next test.
const standIn = ".clusterparts.wh.21c661bc418c4812bb31b51ad2c52216"

func withRecord(e entry, key, value string) entry {
	e.PAXRecords = map[string]string{key: value}
	return e
}

func standingFor(name string, e entry) entry { return withRecord(e, "CLUSTERPARTS.name", name) }

func TestRecordsOfStoredSnapshots(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s, base := w.open(image.Config{}), tarOf(file("f", "1"))
		added := tarOf(standingFor(".wh.f", file(standIn, "2")))
		removed := tarOf(standingFor(".wh.f", file(".wh."+standIn, "")))
		wantTree(w, w.unpack(s, base, added), ".wh.f -rw-r--r-- 2", "f -rw-r--r-- 1")
		wantTree(w, w.unpack(s, base, added, removed), "f -rw-r--r-- 1")

		img := w.unpack(s, tarOf(withRecord(file("f", strings.Repeat("\x00", 1<<20)), "comment", "sparse")))
		var stat unix.Stat_t
		check(unix.Stat(img.Layers[0]+"/f", &stat))
		if stat.Blocks != 0 {
			w.Errorf("a hole takes %d blocks", stat.Blocks)
		}
	})
}

func TestImageWithoutLayersCanBeMounted(t *testing.T) {
	inWorld(t, "16m", func(w *world) { wantTree(w, w.unpack(w.open(image.Config{}))) })
}

func TestOwnersAndAttributes(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		home, tool := dir("home", 0o700), file("home/tool", "x")
		home.Uid, home.Gid, tool.Uid, tool.Mode = 999, 998, 5, 0o4755
		tool.PAXRecords = map[string]string{
			"SCHILY.xattr.user.note":                "x",
			"SCHILY.xattr.user.overlay.redirect":    "/y",
			"SCHILY.xattr.trusted.overlay.redirect": "/y",
		}

		img := w.unpack(w.open(image.Config{}), tarOf(home), tarOf(tool))
		if isUserNamespace() {
			wantTree(w, img, "home drwx------", "home/tool urwxr-xr-x x")
		} else {
			wantTree(w, img, "home drwx------ 999:998", "home/tool urwxr-xr-x 5:0 x")
		}

		names := make([]byte, 1024)
		names = names[:must(unix.Llistxattr(img.Layers[1]+"/home/tool", names))]
		if bytes.Contains(names, []byte("overlay")) {
			w.Errorf("attributes: %q", names)
		}

		if mode := must(os.Stat(w.dir)).Mode(); mode != fs.ModeDir|0o700 {
			w.Errorf("others can reach a setuid program: the directory has mode %v", mode)
		}
	})
}

func Test128Layers(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "64m", func(w *world) {
		var layers [][]byte
		want := []string{"link -rw-r--r-- x"}
		for i := range 127 {
			name := fmt.Sprintf("n%03d", i)
			layers, want = append(layers, tarOf(file(name, "x"))), append(want, name+" -rw-r--r-- x")
		}
		w.dir = w.disk + "/" + strings.Repeat("long", 50)
		wantTree(w, w.unpack(w.open(image.Config{}), append(layers, tarOf(hardLink("link", "n000")))...), want...)
	})
}

// randomLayer changes tree, which has the type of each path, and returns the layer that does so.
func randomLayer(random *rand.Rand, tree map[string]byte) []byte {
	var entries []entry
	pick := func(kind byte) string {
		paths := slices.DeleteFunc(slices.Sorted(maps.Keys(tree)), func(p string) bool {
			return kind != 0 && tree[p] != kind
		})
		return append(paths, "")[random.IntN(len(paths)+1)]
	}

	empty := func(dir string) {
		maps.DeleteFunc(tree, func(p string, _ byte) bool { return strings.HasPrefix(p, dir+"/") })
	}

	for range random.IntN(3) {
		if p := pick(0); p != "" && tree[p] == tar.TypeDir && random.IntN(2) == 0 {
			entries = append(entries, file(p+"/.wh..wh..opq", ""))
			empty(p)
		} else if p != "" {
			entries = append(entries, file(path.Join(path.Dir(p), ".wh."+path.Base(p)), ""))
			empty(p)
			delete(tree, p)
		}
	}

	written := map[string]bool{} // a layer has each path once
	for range random.IntN(8) {
		p, target := path.Join(pick(tar.TypeDir), string(rune('a'+random.IntN(3)))), pick(tar.TypeReg)
		e := []entry{
			dir(p, 0o700+random.Int64N(0o100)),
			dir(p, 0o755),
			file(p, fmt.Sprint(random.IntN(100))),
			symlink(p, "/a"),
			hardLink(p, target),
		}[random.IntN(5)]
		if written[p] || e.Typeflag == tar.TypeLink && (target == "" || strings.HasPrefix(target+"/", p+"/")) {
			continue
		}

		for above := p; above != "."; above = path.Dir(above) {
			written[above] = true
		}

		tree[p] = e.Typeflag
		if e.Typeflag != tar.TypeDir {
			empty(p)
		}

		entries = append(entries, e)
	}

	return tarOf(entries...)
}

// The oracle applies all layers to one directory, as containerd does without overlayfs.
func TestOverlayEqualsLayersAppliedInTurn(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "256m", func(w *world) {
		s := w.open(image.Config{})
		for seed := range scale.Seeds(w, scale.ForRace(1000, 200)) {
			random, tree, flat := rand.New(rand.NewPCG(seed, 0)), map[string]byte{}, fmt.Sprint(w.disk, "/flat", seed)
			check(os.Mkdir(flat, 0o755))

			var layers [][]byte
			for range 6 {
				layers = append(layers, randomLayer(random, tree))
				must(archive.Apply(w.Context(), flat, bytes.NewReader(layers[len(layers)-1])))
			}

			img := w.unpack(s, layers...)
			img.Name = fmt.Sprint("seed ", seed)
			wantTree(w, img, listTree(flat)...)
			check(errors.Join(os.RemoveAll(flat), s.Remove(w.Context(), "origin.test/app:1")))
		}

		wantEmpty(w, w.dir)
	})
}

func TestSymbolicLinksLeadNowhereOutside(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "16m", func(w *world) {
		outside, s := w.disk+"/outside", w.open(image.Config{})
		check(errors.Join(os.Mkdir(outside, 0o755), os.WriteFile(outside+"/old", []byte("kept"), 0o600)))
		check(os.WriteFile(outside+"/"+standIn, nil, 0o600))

		before := listTree(outside)
		for _, target := range []string{outside, "../../../../outside"} {
			for _, e := range []entry{
				file("up/new", "x"), file("up/old", "x"), file("up/.wh.old", ""), file("up/.wh..wh..opq", ""),
				dir("up/old", 0o777), hardLink("in", "up/old"), standingFor(".wh.f", file("up/"+standIn, "")),
			} {
				for _, layers := range [][][]byte{
					{tarOf(file("f", "")), tarOf(symlink("up", target), e)},
					{tarOf(file("f", ""), symlink("up", target)), tarOf(hardLink("g", "f"), e)},
				} {
					w.origin.push("app:1", newDraft(layers...))
					err := w.pullError(s, "origin.test/app:1", always)
					if err != nil && !errors.Is(err, image.ErrInvalid) || err == nil && e.Typeflag == tar.TypeLink {
						w.Errorf("%s: %v", e.Name, err)
					}
					if after := listTree(outside); !slices.Equal(after, before) {
						w.Fatalf("%s has changed what is outside: %q", e.Name, after)
					}
				}
			}
		}
	})
}

func TestOddImagesLeaveNothing(t *testing.T) {
	scale.Gate(t)

	good := tarOf(file("good", noise(1, 100_000)))
	above := func(layer []byte) func(*registry) {
		return func(r *registry) { r.push("app:1", newDraft(good, layer)) }
	}

	changed := func(change func(*draft)) func(*registry) {
		return func(r *registry) { d := newDraft(good, tarOf(file("f", "x"))); change(d); r.push("app:1", d) }
	}

	manifest := func(text string) func(*registry) { return func(r *registry) { r.pushManifest("app:1", []byte(text)) } }
	bomb := func(plain func() []byte) func(*registry) {
		return func(r *registry) { p := plain(); r.push("app:1", newDraft().addLayer(p, zstdPacked(p))) }
	}

	for name, c := range map[string]struct {
		push func(*registry)
		want error
		says string
	}{
		"path leaves the root":      {above(tarOf(file("a/../../x", ""))), image.ErrInvalid, `layer 2: invalid image: the path "../x" leaves the root`},
		"hard link leaves the root": {above(tarOf(hardLink("x", "../../../format"))), image.ErrInvalid, "leaves the root"},
		"hard link to nothing":      {above(tarOf(hardLink("x", "y"))), image.ErrInvalid, "link /y /x"},
		"hard link to a directory":  {above(tarOf(dir("d", 0o755), hardLink("x", "d"))), image.ErrInvalid, "link /d /x"},
		"whiteout of the parent":    {above(tarOf(file(".wh...", ""))), image.ErrInvalid, "whiteout"},
		"loop of links":             {above(tarOf(symlink("a", "a"), file("a/x", ""))), image.ErrInvalid, "too many links"},
		"long name":                 {above(tarOf(file(strings.Repeat("n\n", 5000), ""))), image.ErrInvalid, "too long"},
		"no tar file":               {above([]byte(noise(2, 2000))), image.ErrInvalid, "invalid tar header"},
		"half a tar file":           {above(good[:50_000]), image.ErrInvalid, "unexpected EOF"},
		"half a gzip stream":        {changed(func(d *draft) { d.addLayer(good, gzipped(good)[:50_000]) }), image.ErrInvalid, "unexpected EOF"},

		"stand-in for another name": {above(tarOf(standingFor("good", file(standIn, "")))), image.ErrInvalid, "does not stand for"},
		"stand-in for a path":       {above(tarOf(standingFor(".wh.f/../../x", file(standIn, "")))), image.ErrInvalid, "does not stand for"},
		"stand-in below a FIFO": {
			above(tarOf(
				standingFor(".wh.f", file("d/"+standIn, "")),
				entry{Header: tar.Header{Typeflag: tar.TypeFifo, Name: "d"}},
			)),
			image.ErrInvalid,
			"not a directory",
		},

		"zeros":               {bomb(func() []byte { return tarOf(file("z", strings.Repeat("\x00", 80*megabyte))) }), image.ErrTooLarge, "maxExpansion"},
		"zeros after the end": {bomb(func() []byte { return make([]byte, 80*megabyte) }), image.ErrTooLarge, "maxExpansion"},
		"zeros beside claims": {func(r *registry) {
			zeros := tarOf(file("z", strings.Repeat("\x00", 120*megabyte)))
			d := newDraft(slices.Repeat([][]byte{good}, 10)...).addLayer(zeros, zstdPacked(zeros)).addLayer(nil,
				[]byte(noise(2, megabyte)))
			r.push("app:1", d)
		}, image.ErrTooLarge, "layer 11"},
		"long attribute": {
			above(tarOf(entry{
				Header: tar.Header{Name: "x", PAXRecords: map[string]string{"SCHILY.xattr.user.a": noise(1, 8000)}},
			})),
			image.ErrTooLarge,
			"extended attributes",
		},
		"129 layers":         {changed(func(d *draft) { d.manifest.Layers = slices.Repeat(d.manifest.Layers[:1], 129) }), image.ErrTooLarge, "129 layers"},
		"a terabyte":         {changed(func(d *draft) { d.manifest.Layers[1].Size = 1 << 40 }), image.ErrTooLarge, "maxImageBytes"},
		"more than the disk": {changed(func(d *draft) { d.manifest.Layers[1].Size = 1 << 30 }), image.ErrDiskFull, "needs"},
		"huge manifest":      {manifest(strings.Repeat(" ", 5*megabyte)), image.ErrTooLarge, "manifests/1"},

		"wrong digest of a blob":  {changed(func(d *draft) { d.blobs[d.manifest.Layers[1].Digest][20]++ }), image.ErrInvalid, "has the digest"},
		"wrong digest of a layer": {changed(func(d *draft) { d.config.RootFS.DiffIDs[1] = digest.FromString("") }), image.ErrInvalid, "the configuration says"},
		"wrong size":              {changed(func(d *draft) { d.manifest.Layers[1].Size++ }), image.ErrInvalid, "bytes instead of"},
		"negative size":           {changed(func(d *draft) { d.manifest.Layers[1].Size = -1 }), image.ErrInvalid, "the size -1"},
		"path as a digest":        {changed(func(d *draft) { d.manifest.Layers[1].Digest = "sha256:../../format" }), image.ErrInvalid, "layer 2"},
		"unknown algorithm":       {changed(func(d *draft) { d.config.RootFS.DiffIDs[0] = "md5:00" }), image.ErrInvalid, "md5"},
		"too few digests":         {changed(func(d *draft) { d.config.RootFS.DiffIDs = nil }), image.ErrInvalid, "2 layers"},
		"Helm chart":              {changed(func(d *draft) { d.manifest.Config.MediaType = "application/vnd.cncf.helm.config.v1+json" }), image.ErrInvalid, "helm"},
		"encrypted":               {changed(func(d *draft) { d.manifest.Layers[0].MediaType += "+encrypted" }), image.ErrInvalid, "encrypted"},
		"schema 1":                {manifest(`{"schemaVersion": 1, "fsLayers": []}`), image.ErrInvalid, "schema version 1"},
		"web page":                {manifest(`<html>`), image.ErrInvalid, "the manifest"},
		"index and manifest":      {manifest(`{"schemaVersion": 2, "manifests": [], "config": {}}`), image.ErrInvalid, "either"},
		"wrong digest of a manifest": {func(r *registry) {
			m := r.push("app:0", saying("a"))
			r.set("app/manifests/"+m.Digest.String(), must(json.Marshal(saying("b").manifest)))
			r.pushManifest("app:1", indexOf(m))
		}, image.ErrInvalid, "sha256:"},
		"endless blob": {func(r *registry) {
			d := saying("a")
			r.push("app:1", d)
			r.setIntercept(func(w http.ResponseWriter, request *http.Request) http.ResponseWriter {
				for strings.HasSuffix(request.URL.Path, d.manifest.Layers[0].Digest.String()) {
					if _, err := w.Write(good); err != nil {
						return nil
					}
				}
				return w
			})
		}, image.ErrInvalid, "bytes instead of"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				c.push(w.origin)
				s := w.open(image.Config{})
				err := w.pullError(s, "origin.test/app:1", plainly)
				wantError(w, err, c.want, c.says)
				if len(err.Error()) > 600 || strings.Contains(err.Error(), "\n") ||
					strings.Contains(err.Error(), w.dir) {
					w.Errorf("not fit for a status: %q", err)
				}

				wantEmpty(w, w.dir)
				if top := must(os.ReadDir(w.disk)); len(top) != 1 {
					w.Errorf("beside the store: %v", top)
				}
			})
		})
	}
}

func TestImpliedDirectoriesCountTowardsTheSize(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		w.origin.push("app:1", newDraft(tarOf(file(strings.Repeat("d/", 1000)+"f", ""))))
		wantError(w, w.pullError(w.open(image.Config{MaxImageBytes: megabyte}), "origin.test/app:1", plainly),
			image.ErrTooLarge, "maxImageBytes")
		wantEmpty(w, w.dir)
	})
}
