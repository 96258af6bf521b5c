package tooltest

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// startKubernetes starts its control plane without nodes, and reports each pod as running.
func startKubernetes(t *testing.T) *shell {
	s := newShell(t)
	s.runScript("kube-apiserver")
	s.runScript("kube-controllers")

	cfg, err := clientcmd.BuildConfigFromFlags("", s.home+"/kubeconfig")
	must(t, err)
	pods := dynamic.NewForConfigOrDie(cfg).Resource(schema.GroupVersionResource{
		Version:  "v1",
		Resource: "pods",
	}).Namespace("default")
	const running = `{"status": {"phase": "Running", "podIP": "10.1.0.1", "conditions": [{"type": "Ready", "status": "True"}]}}`
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	wg.Go(func() {
		for retry.Sleep(t.Context(), 300*time.Millisecond) {
			list, err := pods.List(t.Context(), metav1.ListOptions{FieldSelector: "status.phase=Pending"})
			for i := 0; err == nil && i < len(list.Items); i++ {
				_, err = pods.Patch(t.Context(), list.Items[i].GetName(), types.MergePatchType, []byte(running),
					metav1.PatchOptions{FieldManager: "kubelet"}, "status")
			}
		}
	})

	return s
}

const comparedKinds = "deploy,rs,rc,sts,ds,controllerrevisions,jobs,cj,hpa,pdb,pods,podtemplates,svc,ep,ing,ingressclasses,netpol,cm,secrets,sa,roles,rolebindings," +
	"pvc,pv,sc,pc,ns,limits,quota,leases,runtimeclasses,csidrivers,crds,mutatingwebhookconfigurations"

// readFields returns the values of the script's objects by "Kind/name.path", and the headings of their tables.
func readFields(s *shell) map[string]string {
	const get = "$ kubectl get " + comparedKinds + " -l app 2>/dev/null "
	var list unstructured.UnstructuredList
	must(s.t, list.UnmarshalJSON([]byte(s.check(get+"-o json --show-managed-fields"))))

	values := map[string]string{}
	for _, o := range list.Items {
		name := o.GetName()
		if metav1.GetControllerOf(&o) != nil { // its name has a hash
			name = "of-" + o.GetLabels()["app"] + o.GetAnnotations()["deployment.kubernetes.io/revision"]
		}
		addFields(values, o.GetKind()+"/"+name, o.Object)
	}

	for _, table := range regexp.MustCompile(`(?m)^(NAME .*)\n(\w+)`).FindAllStringSubmatch(s.check(get+"-o wide"),
		-1) {
		values["columns/"+table[2]] = strings.Join(strings.Fields(table[1]), " ")
	}

	return values
}

func addFields(values map[string]string, path string, value any) {
	members, _ := value.(map[string]any)
	for name, member := range members {
		addFields(values, path+"."+name, member)
	}

	items, _ := value.([]any)
	for i, item := range items {
		keys, _ := item.(map[string]any) // conditions and managers are in no order
		addFields(values, fmt.Sprint(path, ".", cmp.Or[any](keys["manager"], keys["type"], i)), item)
	}

	if len(members)+len(items) == 0 {
		values[path] = fmt.Sprintf("%#v", value)
	}
}

func TestAsKubernetes(t *testing.T) {
	var ours, theirs map[string]string
	t.Run("theirs", func(t *testing.T) {
		s := startKubernetes(t)
		s.runScript("both")
		theirs = readFields(s)
	})

	if t.Failed() {
		return
	}

	s, _ := startCluster(t)
	s.runScript("both")
	ours = readFields(s)

	mayDiffer := readPatterns(t, "testdata/differences")
	all, same := labels.Merge(ours, theirs), 0
	for _, path := range slices.Sorted(maps.Keys(all)) {
		if ours[path] == theirs[path] {
			same++
		} else if !mayDiffer.MatchString(path) {
			t.Errorf("%s is %s; in Kubernetes %s", path, cmp.Or(ours[path], "missing"), cmp.Or(theirs[path], "missing"))
		}
	}

	t.Logf("%d of %d fields are the same", same, len(all))
}
