package openapi

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Server serves the documents of the types that there are at the time. It is safe for concurrent use.
type Server struct {
	Catalog func(context.Context) (kube.Catalog, error)
	// Extensions may be nil.
	Extensions func(context.Context) ([]Extension, error)

	mu        sync.Mutex
	documents map[string]*document // by path
}

// document is built when it is first read, in each encoding.
type document struct {
	fingerprint    string
	json, protobuf func() (encoded, error)
}

type encoded struct {
	data []byte
	etag string
}

// protobufMedia has a dot where most clients ask for an "@", which they cannot parse in an answer.
const protobufMedia = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"

// Serve is the kube.Handler of all below /openapi.
func (s *Server) Serve(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return kube.NewError(http.StatusMethodNotAllowed, metav1.StatusReasonMethodNotAllowed, "OpenAPI is only read")
	}

	catalog, extensions, err := s.listSources(r.Context())
	if err != nil {
		return err
	}

	path := strings.TrimSuffix(q.Path, "/")
	contents := map[string]kube.Catalog{v2Path: catalog}
	for _, t := range catalog {
		at := v3Path + "/" + rootOf(t)
		contents[at] = append(contents[at], t)
	}

	if path == v3Path {
		kube.WriteJSON(w, http.StatusOK, encodeIndex(contents, extensions))
		return nil
	}
	if contents[path] == nil {
		return kube.ErrNoRoute
	}

	if path != v2Path {
		extensions = nil
	}

	d := s.currentDocument(path, contents, extensions)
	media, encode := "application/json", d.json
	if path == v2Path && strings.Contains(strings.ReplaceAll(r.Header.Get("Accept"), "@", "."), protobufMedia) {
		media, encode = protobufMedia, d.protobuf
	}

	answer, err := encode()
	if err != nil {
		return err
	}

	// The hash in the URL knows nothing of the linked Go types, so clients have to ask whether their copy is good.
	maps.Copy(w.Header(), http.Header{
		"Content-Type":  {media},
		"Etag":          {answer.etag},
		"Vary":          {"Accept"},
		"Cache-Control": {"no-cache, private"},
	})

	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(answer.data))
	return nil
}

const v2Path, v3Path = "/openapi/v2", "/openapi/v3"

// listSources leaves out the types that an extension hides.
func (s *Server) listSources(ctx context.Context) (kube.Catalog, []Extension, error) {
	catalog, err := s.Catalog(ctx)
	if err != nil || s.Extensions == nil {
		return catalog, nil, err
	}

	extensions, err := s.Extensions(ctx)
	catalog = slices.DeleteFunc(slices.Clone(catalog), func(t *kube.Type) bool {
		return slices.ContainsFunc(extensions, func(e Extension) bool { return e.Version == t.GroupVersion() })
	})

	return catalog, extensions, err
}

func encodeIndex(contents map[string]kube.Catalog, extensions []Extension) []byte {
	paths := object{}
	for _, e := range extensions {
		if root := "apis/" + e.Version.String(); e.HasV3 {
			paths[root] = object{"serverRelativeURL": v3Path + "/" + root}
		}
	}

	for path, catalog := range contents {
		if root, found := strings.CutPrefix(path, v3Path+"/"); found {
			paths[root] = object{"serverRelativeURL": path + "?hash=" + fingerprintOf(catalog)}
		}
	}
	return kube.Encode(object{"paths": paths})
}

type fingerprintKey struct{}

// fingerprintOf changes with the types' document, and costs far less.
func fingerprintOf(catalog kube.Catalog) string {
	all := sha256.New()
	for _, t := range catalog {
		sum, isKnown := t.Memo.Load(fingerprintKey{})
		if !isKnown {
			sum = sha256.Sum256(fmt.Appendln(slices.Clip(t.Schema), kube.Release, t.GroupVersionKind, t.ListKind,
				t.Plural, t.Namespaced, slices.Sorted(maps.Keys(t.Subresources))))
			t.Memo.Store(fingerprintKey{}, sum)
		}
		fmt.Fprintf(all, "%x", sum)
	}

	return fmt.Sprintf("%X", all.Sum(nil))
}

func (s *Server) currentDocument(path string, contents map[string]kube.Catalog, extensions []Extension) *document {
	catalog := contents[path]
	fingerprint := fingerprintOf(catalog)
	for _, e := range extensions {
		if e.V2 != nil {
			fingerprint += string(e.V2.hash[:])
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	maps.DeleteFunc(s.documents, func(path string, _ *document) bool { return contents[path] == nil })
	if d := s.documents[path]; d != nil && d.fingerprint == fingerprint {
		return d
	} else if s.documents == nil {
		s.documents = map[string]*document{}
	}

	d := &document{fingerprint: fingerprint}
	in := forV3
	if path == v2Path {
		in = forV2
	}

	d.json = sync.OnceValues(func() (encoded, error) { return withETag(encodeDocument(catalog, in, extensions...)) })
	d.protobuf = sync.OnceValues(func() (encoded, error) {
		text, err := d.json()
		if err != nil {
			return encoded{}, err
		}
		return withETag(toProtobuf(text.data))
	})

	s.documents[path] = d
	return d
}

func withETag(data []byte, err error) (encoded, error) {
	return encoded{data, fmt.Sprintf(`"%X"`, sha256.Sum256(data))}, err
}

func encodeDocument(catalog kube.Catalog, in dialect, extensions ...Extension) ([]byte, error) {
	d := description{newModels(in), map[string]object{}}
	for _, t := range catalog {
		if err := d.addResource(t); err != nil {
			return nil, err
		}
	}

	info := object{"title": "clusterparts", "version": kube.Release}
	if in == forV2 {
		paths, definitions := untyped(d.paths), untyped(d.schemas)
		mergeFragments(paths, definitions, extensions)
		return json.Marshal(object{
			"swagger":     "2.0",
			"info":        info,
			"produces":    objectMedia,
			"paths":       paths,
			"definitions": definitions,
		})
	}

	return json.Marshal(object{
		"openapi":    "3.0.0",
		"info":       info,
		"paths":      d.paths,
		"components": object{"schemas": d.schemas},
	})
}

func untyped[T any](members map[string]T) object {
	all := make(object, len(members))
	for name, member := range members {
		all[name] = member
	}
	return all
}
