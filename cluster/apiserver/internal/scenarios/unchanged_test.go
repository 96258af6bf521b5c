package scenarios

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// A controller that writes what it watches would otherwise wake itself without end.
func TestAWriteThatChangesNothingMakesNoVersion(t *testing.T) {
	scale.Gate(t)

	t.Run("bare", func(t *testing.T) {
		runBare(t, testmode.Controllers{}, nil, func(c bareCluster) { rewriteEachKind(c.Client) })
	})
	t.Run("full", func(t *testing.T) {
		onOneServer(t, func(_ *testing.T, c *servertest.Cluster) { rewriteEachKind(c.Client) })
	})
}

func rewriteEachKind(c *servertest.Client) {
	c.Do("POST", crdPath, gizmoDefinition)
	resources := discoverWritable(c)
	tried := map[schema.GroupKind]bool{}

	for i, o := range readSampleObjects(c.T) {
		resource, isServed := resources[o.GroupVersionKind()]
		if !isServed {
			continue
		}
		tried[o.GroupVersionKind().GroupKind()] = true

		path := strings.Replace("/apis/"+o.GetAPIVersion(), "/apis/v1", "/api/v1", 1)
		if resource.Scope == apidiscoveryv2.ScopeNamespace {
			path += "/namespaces/" + moveToNewNamespace(c, o, fmt.Sprint("n", i))
		}
		path += "/" + resource.Resource

		if a := c.Try("POST", path, string(kube.Encode(o.Object))); a.Code != http.StatusCreated {
			c.T.Errorf("creating %s %s: %s", o.GetKind(), o.GetName(), a.Body)
			continue
		}

		r := rewriter{c, path + "/" + o.GetName()}
		r.rewriteManifest(o)
		r.rewriteAsRead("")
		for _, sub := range resource.Subresources {
			if slices.Contains(sub.Verbs, "patch") && sub.Subresource != "proxy" {
				r.rewriteAsRead("/" + sub.Subresource)
			}
		}
		r.deleteTwice()
	}

	for kind := range resources {
		if !tried[kind.GroupKind()] {
			c.T.Errorf("testdata/more-kinds.yaml lacks %v", kind)
		}
	}
}

func discoverWritable(c *servertest.Client) map[schema.GroupVersionKind]apidiscoveryv2.APIResourceDiscovery {
	c = c.With("Accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")
	listGroups := func(path string) []apidiscoveryv2.APIGroupDiscovery {
		return kube.As[apidiscoveryv2.APIGroupDiscoveryList](c.Get(path).Object).Items
	}

	all := map[schema.GroupVersionKind]apidiscoveryv2.APIResourceDiscovery{}
	for _, group := range append(listGroups("/api"), listGroups("/apis")...) {
		for _, version := range group.Versions {
			for _, resource := range version.Resources {
				if slices.Contains(resource.Verbs, "update") {
					all[schema.GroupVersionKind(*resource.ResponseKind)] = resource
				}
			}
		}
	}

	return all
}

func readSampleObjects(t testing.TB) (all []*kube.Object) {
	files := append(rowsMust(filepath.Glob("../tooltest/testdata/seeds/*.yaml")), "testdata/more-kinds.yaml")
	for _, file := range files {
		for document := range strings.SplitSeq(string(rowsMust(os.ReadFile(file))), "\n---\n") {
			o, err := kube.Decode(rowsMust(yaml.YAMLToJSON([]byte(document))))
			if err != nil {
				t.Fatal(file, err)
			}

			delete(o.Object, "status")
			o.SetOwnerReferences(nil) // the collector would delete the object
			all = append(all, o)
		}
	}

	return all
}

func moveToNewNamespace(c *servertest.Client, o *kube.Object, namespace string) string {
	c.Do("POST", "/api/v1/namespaces", "metadata: {name: "+namespace+"}")
	if account := kube.Field[string](o, "spec", "serviceAccountName"); account != "" {
		c.Try("POST", "/api/v1/namespaces/"+namespace+"/serviceaccounts", "metadata: {name: "+account+"}")
	}

	o.SetNamespace(namespace)
	for _, subject := range []string{"involvedObject", "regarding"} {
		if o.Object[subject] != nil {
			kube.SetField(o, namespace, subject, "namespace")
		}
	}

	return namespace
}

// rewriter writes one object again and again.
type rewriter struct {
	*servertest.Client
	path string
}

// settle lets the controllers come to rest, and the times in managed fields move on. It ends between their ticks.
func (r rewriter) settle() { time.Sleep(1237 * time.Millisecond) }

func (r rewriter) wantSameVersion(method, suffix, body string) {
	r.T.Helper()
	before := r.Get(r.path)
	after := r.Try(method, r.path+suffix, body)
	if after.Code != http.StatusOK || after.GetResourceVersion() != before.GetResourceVersion() {
		r.T.Errorf("%s %s%s:\nbefore: %s\nafter: %s", method, r.path, suffix, before.Body, after.Body)
	}
}

// rewriteManifest sends what the object was made from. The first write of each sort may change who manages a field.
func (r rewriter) rewriteManifest(o *kube.Object) {
	manifest := string(kube.Encode(o.Object))
	for _, write := range [][2]string{{"PUT"}, {"MERGE"}, {"STRATEGIC"}, {"APPLY", "?fieldManager=a&force=true"}} {
		if write[0] == "PUT" && o.Object["type"] == "kubernetes.io/service-account-token" {
			continue // it removes the token, which a controller puts back
		}

		// A manifest may lack a version, or an immutable field that the server has filled in.
		if first := r.Try(write[0], r.path+write[1], manifest); first.Code == http.StatusOK {
			r.settle()
			r.wantSameVersion(write[0], write[1], manifest)
		}
	}
}

func (r rewriter) rewriteAsRead(subresource string) {
	r.settle()
	asOther := subresource + "?fieldManager=other"
	for _, method := range []string{"PUT", "MERGE"} {
		r.wantSameVersion(method, asOther, r.Get(r.path+subresource).Body)
	}
	r.wantSameVersion("MERGE", asOther, "{}")
	r.wantSameVersion("JSONPATCH", asOther, "[]")

	// Nobody comes to manage a field that the write drops.
	const label = "metadata: {labels: {dropped: a}}"
	if r.Try("MERGE", r.path+asOther+"&dryRun=All", label).GetLabels()["dropped"] == "" {
		r.wantSameVersion("MERGE", asOther, label)
	}
}

func (r rewriter) deleteTwice() {
	r.Do("MERGE", r.path, "metadata: {finalizers: [example.com/hold]}")
	r.Do("DELETE", r.path+"?propagationPolicy=Background", "")
	r.settle()
	r.wantSameVersion("DELETE", "?propagationPolicy=Background", "")
	r.Do("MERGE", r.path, "metadata: {finalizers: null}")
}
