package apitest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/rest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	manifesttext "github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

// manifest is an object of Config.Manifests or Config.Objects.
type manifest struct {
	*kube.Object
	file string
}

func (m manifest) isWebhookConfiguration() bool {
	return m.GetKind() == "ValidatingWebhookConfiguration" || m.GetKind() == "MutatingWebhookConfiguration"
}

// rank puts first what others need, and last the webhooks, which nobody serves yet.
func (m manifest) rank() int {
	if m.GetKind() == "Namespace" || m.GetKind() == "CustomResourceDefinition" {
		return 0
	}
	if m.isWebhookConfiguration() {
		return 2
	}
	return 1
}

// gatherObjects returns the objects that the cluster starts with, in the order in which they are created.
func gatherObjects(cfg Config) ([]manifest, error) {
	fromFiles, err := readManifests(cfg.Manifests)
	if err != nil {
		return nil, err
	}

	fromValues, err := copyObjects(cfg.Objects, cfg.Scheme)
	if err != nil {
		return nil, err
	}

	all := slices.Concat(fromFiles, fromValues)
	slices.SortStableFunc(all, func(a, b manifest) int { return a.rank() - b.rank() })
	return all, nil
}

func readManifests(paths []string) (all []manifest, _ error) {
	for i, given := range paths {
		before := len(all)
		for _, file := range listManifestFiles(given) {
			found, err := readManifestFile(file)
			if err != nil {
				return nil, fmt.Errorf("reading Config.Manifests[%d]: %w", i, err)
			}
			all = append(all, found...)
		}

		if len(all) == before {
			return nil, &clusterparts.FieldError{
				Object: "apitest.Config",
				Path:   fmt.Sprintf("Manifests[%d]", i),
				Reason: fmt.Sprintf("is %q, which has no objects", given),
			}
		}
	}

	return all, nil
}

// listManifestFiles returns the manifests in a directory. It takes any other path for a file.
func listManifestFiles(path string) (files []string) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return []string{path}
	}

	for _, e := range entries {
		isManifest := slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(e.Name()))
		if isManifest && !strings.HasPrefix(e.Name(), ".") {
			files = append(files, filepath.Join(path, e.Name()))
		}
	}

	return files
}

func readManifestFile(file string) ([]manifest, error) {
	text, err := manifesttext.ReadText(file)
	if err != nil {
		return nil, err
	}

	all, err := decodeManifests(file, text)
	if err != nil { // what envtest accepts must pass
		return nil, fmt.Errorf("%s: %w", file, pastedyaml.Check(text, err))
	}

	return all, nil
}

func decodeManifests(file string, text []byte) (all []manifest, _ error) {
	documents := utilyaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), 4096)
	for {
		var data json.RawMessage
		if err := documents.Decode(&data); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, err
		}

		document, _ := kube.Decode(data) // what is no object has no kind
		items := []any{document.Object}
		if strings.HasSuffix(document.GetKind(), "List") && document.IsList() {
			items = kube.Field[[]any](document, "items")
		}

		for _, item := range items {
			members, _ := item.(map[string]any)
			o := &kube.Object{Object: members}
			if o.GetKind() != "" && o.GroupVersionKind().Group != "kustomize.config.k8s.io" {
				all = append(all, manifest{o, file})
			}
		}
	}
}

func applyManifests(ctx context.Context, config *rest.Config, all []manifest, log *slog.Logger) error {
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return err
	}

	for _, m := range all {
		a := applier{client, config.Host, log.With("file", m.file)}
		if err := a.applyObject(ctx, m.Object); err != nil {
			return fmt.Errorf("%s: %s %s: %w", m.file, m.GetKind(), m.GetName(), err)
		}
	}

	return nil
}

// applier does without client-go's discovery, which links all versions of all kinds.
type applier struct {
	client *http.Client
	host   string
	log    *slog.Logger
}

func (a applier) applyObject(ctx context.Context, o *kube.Object) error {
	at := "/apis/" + o.GetAPIVersion()
	if o.GroupVersionKind().Group == "" {
		at = "/api/" + o.GetAPIVersion()
	}

	var served metav1.APIResourceList
	if err := a.callAPI(ctx, "GET", at, nil, &served); err != nil {
		return err
	}

	i := slices.IndexFunc(served.APIResources, func(r metav1.APIResource) bool { return r.Kind == o.GetKind() })
	if i < 0 {
		return fmt.Errorf("%s has no such kind", o.GetAPIVersion())
	}

	if served.APIResources[i].Namespaced {
		namespace := cmp.Or(o.GetNamespace(), metav1.NamespaceDefault) // kustomize would replace kubebuilder's "system"
		body := fmt.Appendf(nil, `{"metadata":{"name":%q}}`, namespace)
		err := a.callAPI(ctx, "POST", "/api/v1/namespaces", body, &struct{}{})
		if err != nil && !apierrors.IsAlreadyExists(err) {
			return fmt.Errorf("creating its namespace %s: %w", namespace, err)
		}

		at += "/namespaces/" + namespace
	}

	return a.callAPI(ctx, "POST", path.Join(at, served.APIResources[i].Name)+"?fieldManager=apitest",
		kube.Encode(o.Object), &struct{}{})
}

func (a applier) callAPI(ctx context.Context, method, at string, body []byte, into any) error {
	request, err := http.NewRequestWithContext(ctx, method, a.host+at, bytes.NewReader(body))
	if err != nil {
		return err
	}

	response, err := a.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	for _, text := range response.Header.Values("Warning") {
		a.log.Warn("the API warns of a manifest", "warning", strings.TrimPrefix(text, "299 - "))
	}

	if response.StatusCode < 300 {
		return json.NewDecoder(response.Body).Decode(into)
	}

	refusal := &apierrors.StatusError{}
	if err := json.NewDecoder(response.Body).Decode(&refusal.ErrStatus); err != nil {
		return fmt.Errorf("reading the answer %s to %s %s: %w", response.Status, method, at, err)
	}

	return refusal
}
