package registry

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
)

// The errors that a caller can act on, besides those of package image.
var (
	ErrUnavailable = errors.New("too few nodes answer") // to read a blob, or to keep its copies
	ErrNoNode      = errors.New("the registry is in no node yet")
)

// errNoCopy means that a node has no file of a blob, or that no node has.
var errNoCopy = errors.New("there is no copy")

var errOnWorker = refuse(http.StatusMisdirectedRequest, "UNSUPPORTED",
	"this node is a worker; use the registry of a server")

// refusal is an error in the terms of the distribution specification.
type refusal struct {
	status  int
	Code    string `json:"code"`
	Message string `json:"message"`
}

func (e *refusal) Error() string { return e.Message }

// Unwrap is for the callers of Push.
func (e *refusal) Unwrap() error {
	switch e.status {
	case http.StatusRequestEntityTooLarge:
		return image.ErrTooLarge
	case http.StatusInsufficientStorage:
		return image.ErrDiskFull
	case http.StatusBadRequest:
		return image.ErrInvalid
	case http.StatusNotFound:
		return image.ErrNotFound
	case http.StatusMisdirectedRequest:
		return cluster.ErrNoStore
	}

	return nil
}

func refuse(status int, code, format string, args ...any) error {
	return &refusal{status, code, fmt.Sprintf(format, args...)}
}

// writeError keeps the node's paths and addresses to the log.
func (r *Registry) writeError(w http.ResponseWriter, req *http.Request, err error) {
	answer, isRefusal := errors.AsType[*refusal](err)
	if !isRefusal {
		answer = &refusal{
			http.StatusServiceUnavailable, "UNAVAILABLE", "the cluster cannot do this now; the node's log says why",
		}
		if storedir.IsDiskFull(err) {
			answer = &refusal{http.StatusInsufficientStorage, "UNAVAILABLE", "the disk of a node is full"}
		}
		if req.Context().Err() == nil {
			r.cfg.Logger.Warn("a request to the registry has failed",
				"method", req.Method, "path", req.URL.Path, "error", err)
		}
	}

	writeRefusal(w, answer)
}

func writeRefusal(w http.ResponseWriter, answer *refusal) {
	writeJSON(w, answer.status, "application/json", map[string]any{"errors": []*refusal{answer}})
}

func writeJSON(w http.ResponseWriter, status int, mediaType string, body any) {
	w.Header().Set("Content-Type", mediaType)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // the client has gone
}
