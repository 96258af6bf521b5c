package tooltest

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// ownSeeds has objects that were written for this comparison. Kubernetes must accept each of them.
const ownSeeds = "testdata/seeds"

// repositoryManifests are the places below the repository's root that have manifests for other tests.
var repositoryManifests = []string{
	"cluster/apiserver/apitest/testdata/operator/config",
	"cluster/apiserver/internal/tooltest/testdata/kinds.yaml",
	"cluster/apiserver/internal/tooltest/testdata/web.yaml",
	"cluster/container/sitetest/testdata",
	"cluster/internal/testing/scenarios/testdata/shop.yaml",
	"examples",
	"testdata/manifests",
}

// seed is an object of which changed copies are made. Each seed has a namespace to itself.
type seed struct {
	kind   *kube.Type
	object *kube.Object // without its status
	status any
	source string
	isOwn  bool
}

func (s *seed) collectionPath() string {
	prefix := "/apis"
	if s.kind.Group == "" {
		prefix = "/api"
	}

	prefix = path.Join(prefix, s.kind.Group, s.kind.Version)
	if s.kind.Namespaced {
		prefix = path.Join(prefix, "namespaces", s.object.GetNamespace())
	}

	return path.Join(prefix, s.kind.Plural)
}

func (s *seed) objectPath() string { return path.Join(s.collectionPath(), s.object.GetName()) }

// reach is higher for a seed that affects more other objects while it is stored, and for a moment afterwards.
func (s *seed) reach() int {
	switch {
	case s.kind.Namespaced:
		return 0
	case s.kind.Group != "admissionregistration.k8s.io":
		return 1
	}
	return 2
}

// readSeeds returns the seeds that the flags choose, in an order in which none affects a later one.
func readSeeds(t *testing.T) (seeds []*seed) {
	var places []string
	if !*heldOut {
		places = append(places, ownSeeds)
		for _, place := range repositoryManifests {
			places = append(places, filepath.Join("../../../..", place))
		}
	}

	isChosen := regexp.MustCompile("^(" + *kinds + ")$").MatchString
	catalog := slices.DeleteFunc(builtin.NewCatalog(), func(k *kube.Type) bool { return !isChosen(k.Kind) })
	for _, place := range append(places, filepath.SplitList(*manifests)...) {
		must(t, filepath.WalkDir(place, func(file string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(file)) {
				seeds = append(seeds, readSeedFile(t, catalog, file)...)
			}
			return err
		}))
	}

	slices.SortStableFunc(seeds, func(a, b *seed) int { return cmp.Compare(a.reach(), b.reach()) })
	return seeds
}

// readSeedFile skips the documents that are no objects of the catalog, such as templates and custom resources.
func readSeedFile(t *testing.T, catalog kube.Catalog, file string) (seeds []*seed) {
	text, err := os.ReadFile(file)
	must(t, err)

	isOwn := filepath.Dir(file) == ownSeeds
	documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text)))
	for {
		document, err := documents.Read()
		if err != nil {
			return seeds
		}

		o := &kube.Object{}
		if err := yaml.Unmarshal(document, &o.Object); err != nil && isOwn {
			t.Fatalf("%s: %v in:\n%s", file, err, document)
		}

		i := slices.IndexFunc(catalog, func(k *kube.Type) bool { return k.GroupVersionKind == o.GroupVersionKind() })
		if i < 0 || o.GetName() == "" {
			continue
		}

		s := &seed{catalog[i], o, o.Object["status"], filepath.Base(file) + "/" + o.GetName(), isOwn}
		delete(o.Object, "status")
		for _, member := range append(serverMetadata, "namespace") {
			kube.SetField(o, nil, "metadata", member)
		}

		if !isOwn { // a full server would collect the object, whose owners are missing
			o.SetOwnerReferences(nil)
		}
		if s.kind.Kind == "Node" { // a full server has nodes of its own
			o.SetName("seed-" + o.GetName())
		}
		if s.kind.Namespaced {
			moveToOwnNamespace(o)
		}

		seeds = append(seeds, s)
	}
}

// serverMetadata differs from server to server.
var serverMetadata = []string{"uid", "resourceVersion", "creationTimestamp", "managedFields"}

func moveToOwnNamespace(o *kube.Object) {
	o.SetNamespace("seed-" + digest(o.Object))
	for _, subject := range []string{"involvedObject", "regarding"} { // an event is in its subject's namespace
		if o.Object[subject] != nil {
			kube.SetField(o, o.GetNamespace(), subject, "namespace")
		}
	}
}

func digest(values ...any) string { return fmt.Sprintf("%.10x", sha256.Sum256(kube.Encode(values))) }
