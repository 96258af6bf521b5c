package registry

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
)

const maxUploads = 1000 // of one node

var errUnknownUpload = refuse(http.StatusNotFound, "BLOB_UPLOAD_UNKNOWN", "there is no such upload; begin again")

// upload is a blob that comes in several requests. It lives on the node that its ID names, until that node stops.
type upload struct {
	id, repository, path string

	isBusy   bool // under the mutex of uploads; who has set it may use the rest
	lastUsed time.Time
	size     int64
	digester digest.Digester // of the file, with the usual algorithm
	isOver   bool
}

type uploads struct {
	mu   sync.Mutex
	byID map[string]*upload
}

func (s *uploads) add(u *upload) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.byID) >= maxUploads {
		return refuse(http.StatusTooManyRequests, "TOOMANYREQUESTS", "this node has %d unfinished uploads", maxUploads)
	}
	if s.byID == nil {
		s.byID = map[string]*upload{}
	}

	s.byID[u.id] = u
	return nil
}

func (s *uploads) take(repository, id string) (*upload, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	u := s.byID[id]
	if u == nil || u.repository != repository {
		return nil, errUnknownUpload
	}
	if u.isBusy {
		return nil, refuse(http.StatusConflict, "BLOB_UPLOAD_INVALID", "another request is writing to this upload")
	}

	u.isBusy = true
	return u, nil
}

func (s *uploads) release(u *upload) {
	if u.isOver {
		_ = os.Remove(u.path) // it has been moved, or never made; else Open removes it
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u.isBusy, u.lastUsed = false, time.Now()
	if u.isOver {
		delete(s.byID, u.id)
	}
}

func (s *uploads) removeStale(age time.Duration) {
	var stale []*upload
	s.mu.Lock()
	for _, u := range s.byID {
		if !u.isBusy && time.Since(u.lastUsed) >= age {
			u.isBusy, u.isOver, stale = true, true, append(stale, u)
		}
	}
	s.mu.Unlock()

	for _, u := range stale {
		s.release(u)
	}
}

func (r *Registry) startUpload(w http.ResponseWriter, q request) error {
	query := q.URL.Query()
	isSource := func(repository string) bool {
		isAsked := query.Get("from") == "" || query.Get("from") == repository
		return isAsked && isRepository(repository) && (q.allows == nil || q.allows(q.Context(), VerbPull, repository))
	}

	if id, err := parseDigest(query.Get("mount")); err == nil &&
		r.mountBlob(q.Context(), q.repository, id, isSource) == nil {
		return r.answerStored(w, q, id)
	}

	if query.Has("digest") {
		id, err := parseDigest(query.Get("digest"))
		if err == nil {
			err = r.storeBlob(q.Context(), q.repository, id, q.Body, r.cfg.MaxBlobBytes)
		}
		if err != nil {
			return err
		}
		return r.answerStored(w, q, id)
	}

	name := rand.Text()
	u := &upload{
		id: fmt.Sprintf("%x-%s", r.node.Name(), name), repository: q.repository, path: r.dir.join(uploadsDir, name),
		lastUsed: time.Now(), digester: digest.Canonical.Digester(),
	}
	u.describe(w, q)
	if err := r.uploads.add(u); err != nil {
		return err
	}

	w.WriteHeader(http.StatusAccepted)
	return nil
}

// answerStored ends an upload or a mount.
func (r *Registry) answerStored(w http.ResponseWriter, q request, id digest.Digest) error {
	if err := r.reserveStored(q.Context(), id); err != nil {
		return err
	}
	return answerCreated(w, q, "blobs", id)
}

func answerCreated(w http.ResponseWriter, q request, kind string, id digest.Digest) error {
	w.Header().Set("Location", q.location(kind, id.String()))
	w.Header().Set("Docker-Content-Digest", id.String())
	w.WriteHeader(http.StatusCreated)
	return nil
}

func (u *upload) describe(w http.ResponseWriter, q request) {
	w.Header().Set("Location", q.location("blobs/uploads", u.id))
	w.Header().Set("Docker-Upload-Uuid", u.id)
	w.Header().Set("Range", fmt.Sprintf("0-%d", max(u.size-1, 0)))
}

func (r *Registry) continueUpload(w http.ResponseWriter, q request) error {
	encoded, _, _ := strings.Cut(q.reference, "-")
	owner, err := hex.DecodeString(encoded)
	if err != nil {
		return errUnknownUpload
	}
	if string(owner) != r.node.Name() {
		return r.forwardUpload(w, q, string(owner))
	}

	u, err := r.uploads.take(q.repository, q.reference)
	if err != nil {
		return err
	}
	defer r.uploads.release(u)

	switch q.Method {
	case http.MethodPut:
		return r.finishUpload(w, q, u)
	case http.MethodPatch:
		err := r.appendChunk(q, u)
		u.describe(w, q)
		if err == nil {
			w.WriteHeader(http.StatusAccepted)
		}
		return err
	case http.MethodDelete:
		u.isOver = true
	default:
		u.describe(w, q)
	}

	w.WriteHeader(http.StatusNoContent)
	return nil
}

// forwardUpload lets a load balancer send each request to another node.
func (r *Registry) forwardUpload(w http.ResponseWriter, q request, owner string) error {
	nodes, err := r.readNodes(q.Context())
	if err != nil {
		return err
	}
	if !nodes.isUp(owner) {
		return errUnknownUpload
	}

	proxy := httputil.ReverseProxy{
		Transport: r.peers.to(owner), ErrorLog: discardedLog(),
		Rewrite:      func(p *httputil.ProxyRequest) { p.Out.Header.Del("Authorization") },
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, failure error) { err = failure },
	}

	clear(w.Header()) // the owner sets the same
	proxy.ServeHTTP(w, q.Request)
	return err
}

// appendChunk keeps what has arrived if the client fails, and gives the upload up if it has no room.
func (r *Registry) appendChunk(q request, u *upload) error {
	if text := q.Header.Get("Content-Range"); text != "" {
		var first, last int64
		_, err := fmt.Sscanf(strings.TrimPrefix(text, "bytes "), "%d-%d", &first, &last)
		if err != nil || first != u.size || q.ContentLength > 0 && last-first+1 != q.ContentLength {
			return refuse(http.StatusRequestedRangeNotSatisfiable, "BLOB_UPLOAD_INVALID",
				"the range must begin at %d, and be as long as the body", u.size)
		}
	}

	file, err := os.OpenFile(u.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("appending to the upload: %w", err)
	}

	maxBytes := r.cfg.MaxBlobBytes
	n, err := copyAtMost(io.MultiWriter(r.guardFile(q.Context(), file), u.digester.Hash()), q.Body, maxBytes-u.size)
	u.size, err = u.size+n, errors.Join(err, file.Close())
	u.isOver = u.size > maxBytes || errors.As(err, new(*os.PathError)) || storedir.IsDiskFull(err)
	return err
}

func (r *Registry) finishUpload(w http.ResponseWriter, q request, u *upload) error {
	id, err := parseDigest(q.URL.Query().Get("digest"))
	if err == nil {
		err = r.appendChunk(q, u)
	}
	if err != nil {
		return err
	}

	u.isOver = true
	if err := u.verify(id); err != nil {
		return err
	}
	if err := r.commitBlob(q.Context(), q.repository, id, u.path, u.size); err != nil {
		return err
	}

	return r.answerStored(w, q, id)
}

func (u *upload) verify(id digest.Digest) error {
	if id.Algorithm() == digest.Canonical {
		return checkDigest(id, u.digester.Digest())
	}

	file, err := os.Open(u.path)
	if err != nil {
		return fmt.Errorf("verifying blob %s: %w", id, err)
	}
	defer file.Close()

	actual, err := id.Algorithm().FromReader(file)
	if err != nil {
		return fmt.Errorf("verifying blob %s: %w", id, err)
	}

	return checkDigest(id, actual)
}
