package registry_test

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// otherArchitecture is one that no test runs on.
const otherArchitecture = "mips"

type archiveFiles map[string][]byte

func (f archiveFiles) add(mediaType string, data []byte) oci.Descriptor {
	id := digest.FromBytes(data)
	f["blobs/sha256/"+id.Encoded()] = data
	return oci.Descriptor{MediaType: mediaType, Digest: id, Size: int64(len(data))}
}

func (f archiveFiles) addPicture(p picture) oci.Descriptor {
	f.add("", p.layer)
	f.add("", p.config)

	d := f.add(oci.MediaTypeImageManifest, p.manifest)
	check(json.Unmarshal(p.config, &d.Platform))
	return d
}

func (f archiveFiles) drop(data []byte) { delete(f, "blobs/sha256/"+digest.FromBytes(data).Encoded()) }

func (f archiveFiles) reader() io.Reader {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for name, data := range f {
		check(w.WriteHeader(&tar.Header{Name: name, Size: int64(len(data))}))
		must(w.Write(data))
	}

	check(w.Close())
	return &archive
}

func indexOf(manifests ...oci.Descriptor) []byte {
	return must(json.Marshal(oci.Index{Versioned: specs.Versioned{SchemaVersion: 2}, Manifests: manifests}))
}

// layoutOf returns an OCI layout with an index of the pictures, and the digest of that index.
func layoutOf(name string, pictures ...picture) (archiveFiles, string) {
	files := archiveFiles{}
	var manifests []oci.Descriptor
	for _, p := range pictures {
		manifests = append(manifests, files.addPicture(p))
	}

	index := files.add(oci.MediaTypeImageIndex, indexOf(manifests...))
	index.Annotations = map[string]string{oci.AnnotationRefName: name}
	files["index.json"] = indexOf(index)

	return files, index.Digest.String()
}

// dockerArchive is as "docker save" writes it.
func dockerArchive(byName map[string]picture) io.Reader {
	files := archiveFiles{}
	var list []map[string]any
	for name, p := range byName {
		layer := "blobs/sha256/" + files.add("", p.layer).Digest.Encoded()
		config := "blobs/sha256/" + files.add("", p.config).Digest.Encoded()
		list = append(list, map[string]any{"RepoTags": []string{name}, "Config": config, "Layers": []string{layer}})
	}

	files["manifest.json"] = must(json.Marshal(list))
	return files.reader()
}

// pushArchive returns the name with the digest.
func (m *member) pushArchive(to string, p picture) string {
	files := archiveFiles{}
	files["index.json"] = indexOf(files.addPicture(p))

	repository, _, _ := strings.Cut(to, ":")
	return registry.Host + "/" + repository + "@" + must(m.PushArchive(m.t.Context(), files.reader(), to)).Digest
}

func TestIndexKeepsItsPlatformsAndDigest(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, own, other := newSite(t, 2, nil), newPicture(1000), newPictureFor(otherArchitecture, 1000)
		m := s.members["n1"]
		both := []string{"linux/" + otherArchitecture, "linux/" + runtime.GOARCH}
		slices.Sort(both)

		files, id := layoutOf("1", other, own)
		img := must(m.PushArchive(t.Context(), files.reader(), "app:1"))
		if img.Name != app || img.Digest != id || !slices.Equal(img.Platforms, both) || img.Bytes < 2000 {
			t.Errorf("%+v; want the digest %s", img, id)
		}

		s.members["n2"].expectPull(registry.Host+"/app@"+id, own)
		m.expect(200, "GET", "/v2/app/manifests/"+digest.FromBytes(other.manifest).String(), nil)
		m.expect(200, "GET", "/v2/app/blobs/"+digest.FromBytes(other.layer).String(), nil)
		m.expectNames(app)

		// "docker save" writes the whole index, with the files of one platform.
		files.drop(other.layer)
		img = must(m.PushArchive(t.Context(), files.reader(), "partial:1"))
		if img.Digest != id || !slices.Equal(img.Platforms, []string{"linux/" + runtime.GOARCH}) {
			t.Errorf("a partial index: %+v", img)
		}
		m.expectPull(registry.Host+"/partial:1", own)

		// Some builders list the platforms in the layout's own index.
		files = archiveFiles{}
		files["index.json"] = indexOf(files.addPicture(own), files.addPicture(other))
		img = must(m.PushArchive(t.Context(), files.reader(), "flat:1"))
		if img.Digest != digest.FromBytes(files["index.json"]).String() || !slices.Equal(img.Platforms, both) {
			t.Errorf("a flat layout: %+v", img)
		}

		img = must(m.PushArchive(t.Context(), dockerArchive(map[string]picture{"a:1": other}), "foreign:1"))
		if !slices.Equal(img.Platforms, []string{"linux/" + otherArchitecture}) {
			t.Errorf("an image for other machines: %+v", img)
		}
	})
}

func TestBadArchivesLeaveNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p, q := newSite(t, 1, nil).members["n1"], newPicture(1), newPicture(1)
		unnamed, _ := layoutOf("1", p)
		hollow, _ := layoutOf("corp.test/app:1", p)
		hollow.drop(p.layer)

		for want, archive := range map[string]io.Reader{
			"not a tar file":      strings.NewReader(strings.Repeat("text", 1000)),
			"without a full name": unnamed.reader(),
			"incomplete":          hollow.reader(),
			`"Bad:1"`:             dockerArchive(map[string]picture{"good:1": p, "Bad:1": q}),
			"several images with": dockerArchive(map[string]picture{"a:1": p, "docker.io/library/a:1": q}),
		} {
			if _, err := m.Import(t.Context(), archive); !errors.Is(err, image.ErrInvalid) ||
				!strings.Contains(err.Error(), want) {
				t.Errorf("got %v; want %q", err, want)
			}
		}

		_, err := m.PushArchive(t.Context(), dockerArchive(map[string]picture{"a:1": p, "b:1": q}), "app:1")
		if !errors.Is(err, image.ErrInvalid) || !strings.Contains(err.Error(), "import it") {
			t.Error("two images under one name:", err)
		}

		m.expectNames()
		if n := m.files("blobs") + m.files("uploads"); n != 0 {
			t.Errorf("%d files are left", n)
		}
	})
}

// noNetwork counts the requests to other registries, which all fail.
type noNetwork struct{ requests chan string }

func (n noNetwork) RoundTrip(req *http.Request) (*http.Response, error) {
	n.requests <- req.URL.Host
	return nil, errors.New("the network is unreachable")
}

func TestImportedImagesNeedNoNetwork(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		outside := noNetwork{make(chan string, 100)}
		s := newSiteWithWorkers(t, 2, 1, outside)
		server, worker := s.members["n2"], s.members["w1"]

		pictures := map[string]picture{"redis:7": newPicture(1000), "corp.test:5000/team/app:latest": newPicture(1000)}
		must(s.members["n1"].Import(t.Context(), dockerArchive(pictures)))

		own := newPicture(1000)
		files, id := layoutOf("quay.test/multi:1", newPictureFor(otherArchitecture, 1), own)
		must(s.members["n1"].Import(t.Context(), files.reader()))
		server.expectNames("corp.test:5000/team/app:latest", "docker.io/library/redis:7", "quay.test/multi:1")
		pictures["quay.test/multi@"+id] = own

		for name := range pictures {
			must(s.Node("n1").Pods.Put(t.Context(), "default/"+name[:4], workload.Pod{
				Image:        name,
				NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: "w1"},
			}))
		}
		time.Sleep(10 * time.Second)

		for name, p := range pictures {
			server.expectPull(name, p)

			img := must(worker.images.Pull(t.Context(), name, image.PullOptions{Policy: image.Never}))
			if data, _ := os.ReadFile(img.Layers[0] + "/data"); !bytes.Equal(data, p.data) {
				t.Errorf("the worker has other bytes of %s", name)
			}
			worker.expectPull(name, p)
		}

		// Without a server, the worker must not turn to Docker Hub for that name.
		s.Partition("w1")
		worker.expectPull("redis:7", pictures["redis:7"])
		s.Heal()
		time.Sleep(time.Minute)
		if len(outside.requests) > 0 {
			t.Fatal("a node has asked", <-outside.requests)
		}

		// A push under such a name is another image, and other tags come from their own registry.
		server.pushArchive("docker.io/library/redis:8", newPicture(1))
		for _, m := range []*member{server, worker} {
			_, err := m.images.Pull(t.Context(), "redis:8", image.PullOptions{})
			if err == nil || !strings.Contains(err.Error(), "the network is unreachable") {
				t.Error("a tag that was not imported:", err)
			}
		}
	})
}
