package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// importedPath is where a worker asks its server whether a name was imported.
	importedPath    = "/imported"
	importedTimeout = 2 * dialTimeout
)

// hasImported reads the local replica, so that pulls from other registries need no majority. The replica has each
// import that came before the pod.
func (r *Registry) hasImported(ctx context.Context, repository, tagOrDigest string) (bool, error) {
	prefix := r.tags.Prefix()
	if strings.Contains(tagOrDigest, ":") {
		prefix = r.manifests.Prefix()
	}

	_, err := r.node.Store.Get(ctx, prefix+tagKey(repository, tagOrDigest), raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return false, nil
	}

	return err == nil, err
}

// findImported is blobshare.Peers.FindImported on a server.
func (r *Registry) findImported(ctx context.Context, name, tagOrDigest string) (repository string, err error) {
	repository = importedPrefix + name
	if isFound, err := r.hasImported(ctx, repository, tagOrDigest); !isFound {
		return "", err
	}
	return repository, nil
}

// findImported is blobshare.Peers.FindImported on a worker.
func (t serverTransport) findImported(ctx context.Context, name, tagOrDigest string) (repository string, err error) {
	ctx, cancel := context.WithTimeout(ctx, importedTimeout)
	defer cancel()

	repository = importedPrefix + name
	pod, err := t.findPod(ctx, repository)
	if pod == "" {
		return "", err
	}

	query := url.Values{"repository": {repository}, "reference": {tagOrDigest}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+Host+importedPath+"?"+query.Encode(), nil)
	if err != nil {
		return "", err
	}
	req.Header.Set(podHeader, pod)

	response, err := t.to(Host).RoundTrip(req)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	switch response.StatusCode {
	case http.StatusOK:
	default:
		return "", fmt.Errorf("the server answers %s", response.Status)
	}

	var isFound bool
	if err := json.NewDecoder(io.LimitReader(response.Body, 16)).Decode(&isFound); !isFound {
		return "", err
	}

	return repository, nil
}

// answerImported tells a worker only of the repositories that its pods name.
func (r *Registry) answerImported(w http.ResponseWriter, req *http.Request) error {
	query := req.URL.Query()
	repository := query.Get("repository")

	isAllowed, err := r.admitsWorker(req, repository, raftstore.Local())
	if err != nil {
		return err
	}
	if !isAllowed {
		r.denied.Add(1)
		return refuse(http.StatusConflict, "DENIED", "the worker has no such pod")
	}

	isFound, err := r.hasImported(req.Context(), repository, query.Get("reference"))
	if err != nil {
		return err
	}

	writeJSON(w, http.StatusOK, "application/json", isFound)
	return nil
}
