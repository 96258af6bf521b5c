// Package audit writes the events of audit.k8s.io/v1 at the level Metadata, one on each line.
package audit

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"sync"
	"sync/atomic"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Log is safe for concurrent use.
type Log struct {
	to     io.Writer
	logger *slog.Logger

	turn      chan struct{} // not a mutex, since the writer may wait for the network
	isFailing bool
}

// New returns nil for nil.
func New(to io.Writer, logger *slog.Logger) *Log {
	if to == nil {
		return nil
	}
	return &Log{to: to, logger: logger, turn: make(chan struct{}, 1)}
}

type event struct {
	metav1.TypeMeta
	Level        string           `json:"level"`
	ID           types.UID        `json:"auditID"`
	Stage        string           `json:"stage"`
	URI          string           `json:"requestURI"`
	Verb         string           `json:"verb"`
	User         user             `json:"user"`
	Impersonated user             `json:"impersonatedUser,omitzero"`
	SourceIPs    []string         `json:"sourceIPs"`
	UserAgent    string           `json:"userAgent,omitempty"`
	Object       object           `json:"objectRef,omitzero"`
	Status       *metav1.Status   `json:"responseStatus,omitempty"`
	Received     metav1.MicroTime `json:"requestReceivedTimestamp"`
	Time         metav1.MicroTime `json:"stageTimestamp"`

	mu          sync.Mutex        // a request may be admitted by several goroutines
	Annotations map[string]string `json:"annotations,omitempty"`
}

type user struct {
	Name   string              `json:"username,omitempty"`
	UID    string              `json:"uid,omitempty"`
	Groups []string            `json:"groups,omitempty"`
	Extra  map[string][]string `json:"extra,omitempty"`
}

type object struct {
	Resource    string `json:"resource,omitempty"`
	Namespace   string `json:"namespace,omitempty"`
	Name        string `json:"name,omitempty"`
	Group       string `json:"apiGroup,omitempty"`
	Version     string `json:"apiVersion,omitempty"`
	Subresource string `json:"subresource,omitempty"`
}

type contextKey struct{}

// NameObject is admission that tells the event of a creation the name, which its path lacks.
func NameObject(ctx context.Context, c *kube.Change) error {
	if e, _ := ctx.Value(contextKey{}).(*event); e != nil && e.Verb == "create" && e.Object.Name == "" {
		e.Object.Name = c.Name.Name
	}
	return nil
}

const (
	maxAnnotations     = 100
	maxAnnotationKey   = 512
	maxAnnotationValue = 64 << 10
)

// Annotate adds an annotation to the event of the request that ctx belongs to, if there is such an event. The first
// value of a key stays.
func Annotate(ctx context.Context, key, value string) {
	e, _ := ctx.Value(contextKey{}).(*event)
	if e == nil || len(key) > maxAnnotationKey {
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if e.Annotations == nil {
		e.Annotations = map[string]string{}
	}
	if _, isSet := e.Annotations[key]; !isSet && len(e.Annotations) < maxAnnotations {
		e.Annotations[key] = value[:min(len(value), maxAnnotationValue)]
	}
}

// Serve records a request that a user makes as q.User. It has no message of an error, which may quote the body. nil
// only calls next.
func (l *Log) Serve(w http.ResponseWriter, r *http.Request, q *kube.Request, by kube.User, next kube.Handler) error {
	if l == nil {
		return next(w, r, q)
	}

	clip := func(text string) string { return text[:min(len(text), 512)] }
	from, _, _ := net.SplitHostPort(r.RemoteAddr)
	e := &event{
		TypeMeta:  metav1.TypeMeta{APIVersion: "audit.k8s.io/v1", Kind: "Event"},
		Level:     "Metadata",
		ID:        kube.UID(rand.Text(), 0, ""),
		URI:       r.URL.RequestURI(),
		Verb:      clip(q.Verb),
		User:      user(by),
		SourceIPs: []string{from},
		UserAgent: clip(r.UserAgent()),
		Received:  metav1.NowMicro(),
		Object: object{
			clip(q.Resource), clip(q.Namespace), clip(q.Name), clip(q.Group), clip(q.Version), clip(q.Subresource),
		},
	}

	if by.Name == "" { // a user's is whole, since it has the command of an exec
		e.URI = clip(e.URI)
	} else if !reflect.DeepEqual(by, q.User) {
		e.Impersonated = user(q.User)
	}

	w.Header().Set("Audit-Id", string(e.ID))
	if q.IsStream() {
		l.writeEvent(e, "RequestReceived")
	}

	answer := &recorder{ResponseWriter: w}
	err := retry.CatchPanic(func() error {
		return next(answer, r.WithContext(context.WithValue(r.Context(), contextKey{}, e)), q)
	})

	e.Status = (&metav1.Status{Code: cmp.Or(answer.code.Load(), http.StatusOK)})
	if err != nil {
		status := kube.StatusOf(err)
		e.Status = &metav1.Status{Status: status.Status, Reason: status.Reason, Code: status.Code}
	}

	l.writeEvent(e, "ResponseComplete")
	return err
}

func (l *Log) writeEvent(e *event, stage string) {
	e.Stage, e.Time = stage, metav1.NowMicro()
	line := append(kube.Encode(e), '\n')
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	err := retry.CatchPanic(func() error { _, err := l.to.Write(line); return err })
	if err != nil && !l.isFailing {
		l.logger.Error("the audit log is not written, and requests go on", "error", err)
	}
	l.isFailing = err != nil
}

// recorder has Flush and Hijack for the libraries that do not unwrap.
type recorder struct {
	http.ResponseWriter
	code atomic.Int32
}

func (r *recorder) WriteHeader(code int) {
	r.code.Store(int32(code))
	r.ResponseWriter.WriteHeader(code)
}

func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }
func (r *recorder) FlushError() error           { return http.NewResponseController(r.ResponseWriter).Flush() }
func (r *recorder) Flush()                      { _ = r.FlushError() }

func (r *recorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	r.code.Store(http.StatusSwitchingProtocols)
	return http.NewResponseController(r.ResponseWriter).Hijack()
}
