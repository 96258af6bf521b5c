package image_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"testing/iotest"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// layoutEntries is an OCI layout with a name for each draft. The index comes last, as it may in a stream.
func layoutEntries(drafts map[string]*draft) (entries []entry) {
	var manifests []oci.Descriptor
	for _, name := range slices.Sorted(maps.Keys(drafts)) {
		m := drafts[name].seal()
		m.Annotations = map[string]string{oci.AnnotationRefName: name}
		manifests = append(manifests, m)
		for id, data := range drafts[name].blobs {
			entries = append(entries, file("./blobs/sha256/"+id.Encoded(), string(data)))
		}
	}

	return append(entries, file("index.json", string(indexOf(manifests...))))
}

func layoutOf(d *draft, name string) *bytes.Reader {
	return bytes.NewReader(tarOf(layoutEntries(map[string]*draft{name: d})...))
}

func dockerArchive() []byte {
	layer := tarOf(file("text", "saved"))
	return tarOf(file("1/layer.tar", string(layer)), symlink("2/layer.tar", "../1/layer.tar"),
		file("config.json", string(must(json.Marshal(newDraft(layer, layer).config)))),
		file("manifest.json",
			`[{"Config": "config.json", "RepoTags": ["origin.test/app:1", "origin.test/app:2"], "Layers": ["1/layer.tar", "2/layer.tar"]}]`))
}

func TestImport(t *testing.T) {
	scale.Gate(t)

	layout := tarOf(layoutEntries(map[string]*draft{
		"origin.test/app:1": saying("saved"),
		"origin.test/app:2": saying("saved"),
	})...)
	for name, archive := range map[string][]byte{
		"docker": dockerArchive(),
		"gzip":   gzipped(dockerArchive()),
		"layout": layout,
		"zstd":   zstdPacked(layout),
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				s := w.open(image.Config{})
				w.origin.push("app:1", saying("pulled"))
				w.pull(s, "origin.test/app:1", plainly)
				w.origin.takeRequests()

				images := must(s.Import(w.Context(), iotest.HalfReader(bytes.NewReader(archive)),
					image.ImportOptions{}))
				if len(images) != 2 || !images[0].Imported {
					w.Fatalf("%+v", images)
				}

				must(s.Import(w.Context(), bytes.NewReader(archive), image.ImportOptions{Name: "origin.test/other:3"}))
				w.wantNames(s, "app:1", "app:2", "other:3")
				wantSaying(w, w.pull(s, "origin.test/app:1", always), "saved")
				w.wantRequests(w.origin)
			})
		})
	}
}

func TestImportChoosesAmongPlatformsOfOneName(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		var entries []entry
		var manifests []oci.Descriptor
		for _, architecture := range []string{"s390x", "riscv64", "ppc64le"} {
			d := saying(architecture)
			d.config.Architecture = architecture
			m := d.seal()
			m.Platform = &d.config.Platform
			entries, manifests = append(entries, layoutEntries(map[string]*draft{"": d})...), append(manifests, m)
		}

		archive := bytes.NewReader(tarOf(append(entries, file("index.json", string(indexOf(manifests...))))...))
		s := w.open(image.Config{Platform: "linux/riscv64"})
		wantSaying(w, must(s.Import(w.Context(), archive, image.ImportOptions{Name: "origin.test/app"}))[0], "riscv64")
		s.Close()
		wantError(w, w.pullError(w.open(image.Config{Platform: "linux/s390x"}), "origin.test/app", plainly),
			image.ErrPlatform)
	})
}

func TestOddArchivesLeaveNothing(t *testing.T) {
	scale.Gate(t)

	inWorld(t, "100m", func(w *world) {
		s, broken := w.open(image.Config{}), errors.New("the pipe broke")
		try := func(r io.Reader, name string) error {
			_, err := s.Import(w.Context(), r, image.ImportOptions{Name: name})
			wantEmpty(w, w.dir)
			return err
		}

		of := func(entries ...entry) io.Reader { return bytes.NewReader(tarOf(entries...)) }
		wantError(w, try(strings.NewReader(""), ""), image.ErrInvalid, "neither index.json")
		wantError(w, try(strings.NewReader(noise(1, 1000)), ""), image.ErrInvalid, "not a tar file")
		wantError(w, try(bytes.NewReader(dockerArchive()[:1000]), ""), image.ErrInvalid, "cut short after 1000 bytes")
		wantError(w, try(io.MultiReader(bytes.NewReader(dockerArchive()[:1000]), iotest.ErrReader(broken)), ""), broken)
		wantError(w, try(of(file("manifest.json", `[{"Config": "../../../etc/passwd"}]`),
			symlink("etc/passwd", "/etc/passwd")), ""), image.ErrInvalid, "no file")
		wantError(w, try(of(file("index.json", `{"manifests": [{"digest": "x"}]}`)), "app"), image.ErrInvalid)
		wantError(w, try(of(layoutEntries(map[string]*draft{
			"a:1": saying("a"),
			"b:1": newDraft(tarOf(file("../x", ""))),
		})...), ""), image.ErrInvalid, "leaves the root")
		wantError(w, try(bytes.NewReader(zstdPacked(tarOf(file("z", strings.Repeat("\x00", 90*megabyte))))), ""),
			image.ErrTooLarge, "maxExpansion")
		wantError(w, try(layoutOf(saying("a"), "a:1"), "a@"+sha("")), image.ErrInvalid)
		wantField(w, try(layoutOf(saying("a"), "latest"), ""), "Name")
		wantField(w, try(of(layoutEntries(map[string]*draft{"a:1": saying("a"), "b:1": saying("b")})...), "c:1"),
			"Name")
		wantField(w, try(nil, ""), "archive")
		w.fill("filler", 99*megabyte)
		wantError(w, try(layoutOf(saying(noise(1, 2*megabyte)), "a:1"), ""), image.ErrDiskFull)
	})
}

// fuzzImport expects an image or a typed error, and an empty store once the images are removed.
func fuzzImport(f *testing.F, toArchive func([]byte) io.Reader) {
	dir := newDisk(f, "64m")
	s := open(f, image.Config{Dir: dir, MaxImageBytes: 4 * megabyte})
	f.Fuzz(func(t *testing.T, data []byte) {
		_, err := s.Import(t.Context(), toArchive(data), image.ImportOptions{Name: "app"})
		if err == nil {
			err = s.Remove(t.Context(), "app")
		}

		isTyped := func(typed error) bool { return errors.Is(err, typed) }
		if !slices.ContainsFunc([]error{nil, image.ErrInvalid, image.ErrTooLarge, image.ErrPlatform}, isTyped) &&
			!errors.As(err, new(*clusterparts.FieldError)) {
			t.Error(err)
		}

		wantEmpty(t, dir)
	})
}

func FuzzArchive(f *testing.F) {
	f.Add(dockerArchive())
	f.Add(must(io.ReadAll(layoutOf(saying("x"), "app:1"))))
	fuzzImport(f, func(data []byte) io.Reader { return bytes.NewReader(data) })
}

func FuzzLayer(f *testing.F) {
	base := tarOf(dir("a", 0o755), file("a/b", "x"), symlink("c", "a"))
	f.Add(tarOf(file("c/.wh.b", ""), hardLink("d", "a/b"), file("a/.wh..wh..opq", ""), symlink("e", "..")))
	fuzzImport(f, func(layer []byte) io.Reader {
		return layoutOf(newDraft().addLayer(base, base).addLayer(layer, layer), "app:1")
	})
}

func TestFromBinary(t *testing.T) {
	if testing.Short() {
		t.Skip("it builds a program")
	}

	disk := newDisk(t, "64m")
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", disk+"/hello", "./testdata/hello")

	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	s := open(t, image.Config{Dir: disk + "/images"})
	o := image.BinaryOptions{Cmd: []string{"/etc/link"}, Files: fstest.MapFS{
		"etc/greeting": {Data: []byte("hello"), Mode: 0o600},
		"etc/link":     {Data: []byte("greeting"), Mode: fs.ModeSymlink},
	}}
	img := must(s.FromBinary(t.Context(), "hello", disk+"/hello", o))

	var out []byte
	var err error
	withRoot(t, img, func(root string) {
		run := exec.Command(img.Entrypoint[0], img.Cmd...)
		run.SysProcAttr = (&syscall.SysProcAttr{Chroot: root})
		if !isUserNamespace() {
			run.SysProcAttr.Credential = &syscall.Credential{Uid: 65532, Gid: 65532}
		}
		out, err = run.CombinedOutput()
	})

	if string(out) != "hello" || err != nil || img.User != "65532:65532" ||
		img.Name != "docker.io/library/hello:latest" {
		t.Errorf("%+v printed %q: %v", img, out, err)
	}

	if again := must(s.FromBinary(t.Context(), "again", disk+"/hello", o)); again.Digest != img.Digest {
		t.Errorf("the same input gives %s and %s", img.Digest, again.Digest)
	}

	try := func(s *image.Store, program string, o image.BinaryOptions) error {
		_, err := s.FromBinary(t.Context(), "bad", program, o)
		return err
	}

	for _, program := range []string{"/bin/sh", "testdata/hello/main.go", "testdata"} {
		wantField(t, try(s, program, image.BinaryOptions{}), "program")
	}

	wantError(t, try(s, disk+"/missing", o), fs.ErrNotExist)
	wantField(t, try(s, disk+"/hello", image.BinaryOptions{Env: []string{"A"}}), "Env[0]")
	wantField(t, try(s, disk+"/hello", image.BinaryOptions{Files: fstest.MapFS{".wh.x": {}}}), "Files")
	wantError(t, try(open(t, image.Config{Dir: disk + "/other", Platform: "linux/s390x"}), disk+"/hello", o),
		image.ErrPlatform)
	wantEmpty(t, disk+"/other")
}
