package conformance

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	jsonpatch "github.com/evanphx/json-patch/v5"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
)

// apiServer serves as much of Kubernetes' REST API as the suite uses. A fake client would not do: for each test the
// suite makes a new client from the server's address.
type apiServer struct {
	store *store
	pods  *podRunner
}

func (a *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var answer any
	key, subresource, err := a.parsePath(r.URL.Path)
	switch {
	case err != nil:
	case subresource == "":
		answer, err = a.serveObjects(r, key)
	case subresource == "log" && key.kind == "Pod":
		since, _ := time.Parse(time.RFC3339, r.URL.Query().Get("sinceTime")) // absent: from the start
		io.WriteString(w, a.pods.readLog(key, since))
		return
	default:
		err = apierrors.NewMethodNotSupported(key.resource(), subresource)
	}

	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		failure, ok := errors.AsType[*apierrors.StatusError](err)
		if !ok {
			failure = apierrors.NewBadRequest(err.Error())
		}
		status := failure.Status()
		status.APIVersion, status.Kind = "v1", "Status"
		w.WriteHeader(int(status.Code))
		answer = status
	}

	json.NewEncoder(w).Encode(answer)
}

// parsePath reads /api/VERSION or /apis/GROUP/VERSION, then [/namespaces/NAMESPACE]/PLURAL[/NAME[/SUBRESOURCE]].
func (a *apiServer) parsePath(path string) (key objectKey, subresource string, err error) {
	group, parts := "", strings.Split(strings.Trim(path, "/"), "/")
	if parts[0] == "apis" && len(parts) > 1 {
		group, parts = parts[1], parts[1:]
	}

	parts = parts[min(2, len(parts)):]
	if len(parts) > 2 && parts[0] == "namespaces" {
		key.namespace, parts = parts[1], parts[2:]
	}

	parts = append(parts, "", "", "")
	i := slices.IndexFunc(a.store.kinds, func(k kind) bool { return k.group == group && k.plural == parts[0] })
	if i < 0 {
		return key, "", apierrors.NewNotFound(key.resource(), path)
	}

	key.kind, key.name = a.store.kinds[i].name, parts[1]
	return key, parts[2], nil
}

func (a *apiServer) serveObjects(r *http.Request, key objectKey) (any, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}

	switch {
	case r.Method == http.MethodGet && key.name == "":
		return a.listObjects(key, r.URL.Query().Get("labelSelector"))
	case r.Method == http.MethodGet:
		return a.store.get(key)
	case r.Method == http.MethodPost:
		o, err := decodeObject(body, key.namespace)
		if err != nil {
			return nil, err
		}
		return a.store.create(o)
	case r.Method == http.MethodPut:
		return a.store.update(key, func(*object) (*object, error) { return decodeObject(body, key.namespace) })
	case r.Method == http.MethodPatch && r.Header.Get("Content-Type") == string(types.MergePatchType):
		return a.store.update(key, func(old *object) (*object, error) { return mergePatch(old, body) })
	case r.Method == http.MethodDelete:
		success := metav1.Status{APIVersion: "v1", Kind: "Status", Status: metav1.StatusSuccess}
		return success, a.store.delete(key)
	}

	return nil, apierrors.NewMethodNotSupported(key.resource(), r.Method)
}

func (a *apiServer) listObjects(key objectKey, labelSelector string) (any, error) {
	selector, err := labels.Parse(labelSelector)
	if err != nil {
		return nil, err
	}
	items := slices.DeleteFunc(a.store.list(key.kind), func(o *object) bool {
		return key.namespace != "" && o.GetNamespace() != key.namespace || !selector.Matches(labels.Set(o.GetLabels()))
	})
	return map[string]any{"kind": key.kind + "List", "items": items}, nil
}

func decodeObject(text []byte, namespace string) (*object, error) {
	o := new(object)
	if err := o.UnmarshalJSON(text); err != nil {
		return nil, err
	}
	o.SetNamespace(namespace)
	return o, nil
}

func mergePatch(old *object, patch []byte) (*object, error) {
	text, err := old.MarshalJSON()
	if err != nil {
		return nil, err
	}
	text, err = jsonpatch.MergePatch(text, patch)
	if err != nil {
		return nil, err
	}
	return decodeObject(text, old.GetNamespace())
}
