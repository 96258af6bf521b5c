package tooltest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// trial is a dry run with a changed copy of a seed.
type trial struct {
	verb string // create, update or status
	change
}

// answer is what a server has said. The zero answer is for an update of a seed that the server did not store.
type answer struct {
	Code    int
	Message string          `json:",omitempty"`
	Causes  []string        `json:",omitempty"` // each a type, a colon and a field; sorted
	Object  json.RawMessage `json:",omitempty"`
}

func (a answer) isAccepted() bool { return a.Code/100 == 2 }

// isVerdict is false if the name was taken, or if a patch named a field that is not stored, such as stringData.
func (a answer) isVerdict() bool {
	isBadPatch := a.Code == http.StatusUnprocessableEntity && len(a.Causes) == 0
	return a.Code != 0 && a.Code != http.StatusConflict && a.Code != http.StatusNotFound && !isBadPatch
}

func (a answer) causeTypes() (types []string) {
	for _, cause := range a.Causes {
		causeType, _, _ := strings.Cut(cause, ":")
		types = append(types, causeType)
	}
	return slices.Compact(types)
}

func (a answer) String() string {
	message := a.Message
	if _, causes, has := strings.Cut(message, " is invalid: "); has {
		message = causes
	}
	return strings.ReplaceAll(fmt.Sprintf("%d %v %.500q", a.Code, a.Causes, message), strings.Repeat("x", 50), "")
}

// server is kube-apiserver, or ours.
type server struct {
	t      *testing.T
	host   string
	client *http.Client
	// mayAbort is set for kube-apiserver, which resets the stream for a few definitions, and so gives no verdict.
	mayAbort bool
}

func connect(t *testing.T, cfg *rest.Config) *server {
	cfg.Timeout = *patience
	client, err := rest.HTTPClientFor(cfg)
	must(t, err)
	return &server{t: t, host: cfg.Host, client: client}
}

func (s *server) send(method, path string, body []byte) answer {
	request, err := http.NewRequestWithContext(s.t.Context(), method, s.host+path, bytes.NewReader(body))
	must(s.t, err)

	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/json-patch+json")
	}

	response, err := s.client.Do(request)
	if s.mayAbort && errors.As(err, new(http2.StreamError)) {
		s.t.Log("no verdict:", err)
		return answer{}
	}

	must(s.t, err)
	defer response.Body.Close()

	data, err := io.ReadAll(response.Body)
	must(s.t, err)

	a := answer{Code: response.StatusCode}
	if a.isAccepted() {
		a.Object = data
		return a
	}

	status := metav1.Status{Details: &metav1.StatusDetails{}}
	if json.Unmarshal(data, &status) != nil {
		status.Message = string(data)
	}

	for _, cause := range status.Details.Causes {
		a.Causes = append(a.Causes, strings.TrimPrefix(string(cause.Type), "FieldValue")+":"+cause.Field)
	}

	slices.Sort(a.Causes)
	a.Causes = slices.Compact(a.Causes)
	a.Message = status.Message
	return a
}

// ask returns an answer for each trial. The creations are first among the trials, since the others store the seed.
func (s *server) ask(from *seed, trials []trial) []answer {
	s.prepareNamespace(from)

	answers := make([]answer, len(trials))
	isStored := false
	for i, tr := range trials {
		if tr.verb != "create" && !isStored {
			isStored = s.send(http.MethodPost, from.collectionPath(), kube.Encode(from.object.Object)).isAccepted()
			if !isStored {
				break
			}
		}
		answers[i] = s.try(from, tr)
	}

	if isStored {
		s.send(http.MethodDelete, from.objectPath()+"?gracePeriodSeconds=0&propagationPolicy=Background", nil)
		s.send(http.MethodPatch, from.objectPath(), kube.Encode(change{pointer: "/metadata/finalizers"}.patch()))
	}

	return answers
}

// prepareNamespace ignores the answers, since the objects may exist.
func (s *server) prepareNamespace(from *seed) {
	create := func(path, name string) {
		if name != "" {
			s.send(http.MethodPost, path, fmt.Appendf(nil, `{"metadata": {"name": %q}}`, name))
		}
	}

	o := from.object
	create("/api/v1/namespaces", o.GetNamespace())
	create("/api/v1/namespaces/"+o.GetNamespace()+"/serviceaccounts",
		cmp.Or(kube.Field[string](o, "spec", "serviceAccountName"), kube.Field[string](o, "spec", "serviceAccount")))
}

func (s *server) try(from *seed, tr trial) answer {
	const dryRun = "?dryRun=All"
	switch tr.verb {
	case "update":
		return s.send(http.MethodPatch, from.objectPath()+dryRun, kube.Encode(tr.patch()))
	case "status":
		steps := append([]map[string]any{{"op": "add", "path": "/status", "value": from.status}}, tr.patch()...)
		return s.send(http.MethodPatch, from.objectPath()+"/status"+dryRun, kube.Encode(steps))
	}

	patch, err := jsonpatch.DecodePatch(kube.Encode(tr.patch()))
	must(s.t, err)

	changed, err := patch.Apply(kube.Encode(from.object.Object))
	must(s.t, err)
	return s.send(http.MethodPost, from.collectionPath()+dryRun, changed)
}

// oracle gives kube-apiserver's answers. It starts the server for the first answer that -answers does not have.
type oracle struct {
	*shell
	running *server
}

func (o *oracle) ask(from *seed, trials []trial) (all []answer) {
	keyOf := func(tr trial) string { return digest(tr.verb, tr.patch()) }
	file := filepath.Join(cmp.Or(*answersDir, o.home), digest(from.object.Object, from.status)+".json")
	known := map[string]answer{}
	if data, err := os.ReadFile(file); err == nil {
		must(o.t, json.Unmarshal(data, &known))
	}

	missing := slices.DeleteFunc(slices.Clone(trials), func(tr trial) bool {
		_, isKnown := known[keyOf(tr)]
		return isKnown
	})

	if len(missing) > 0 {
		for i, a := range o.server().ask(from, missing) {
			known[keyOf(missing[i])] = a
		}

		must(o.t, os.MkdirAll(filepath.Dir(file), 0o700))
		must(o.t, os.WriteFile(file+".new", kube.Encode(known), 0o600))
		must(o.t, os.Rename(file+".new", file))
	}

	for _, tr := range trials {
		all = append(all, known[keyOf(tr)])
	}

	return all
}

func (o *oracle) server() *server {
	if o.running == nil {
		o.env = append(o.env, "FLAGS=--allow-privileged --disable-admission-plugins=ServiceAccount") // as envtest
		o.runScript("kube-apiserver")

		cfg, err := clientcmd.BuildConfigFromFlags("", o.home+"/kubeconfig")
		must(o.t, err)
		o.running = connect(o.t, cfg)
		o.running.mayAbort = true
	}

	return o.running
}
