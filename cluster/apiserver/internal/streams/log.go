package streams

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// logQuery has what the pod's node is asked for, and what is done to its answer.
type logQuery struct {
	state.LogOptions
	since      time.Time
	showsTimes bool
	onlyNew    bool // tailLines is 0
	skipsLine  bool // the first
	limit      int64
}

var logStreams = map[string]state.LogStream{"": "", "All": "", "Stdout": state.Stdout, "Stderr": state.Stderr}

func parseLogQuery(q *kube.Request) (l logQuery, err error) {
	tail, err := q.Number("tailLines")
	if err != nil {
		return l, err
	}

	limit, err := q.Number("limitBytes")
	if err != nil {
		return l, err
	}

	seconds, err := q.Number("sinceSeconds")
	if err != nil {
		return l, err
	}

	stream, isKnown := logStreams[q.Query.Get("stream")]
	switch {
	case limit == 0 && q.Query.Has("limitBytes"), seconds == 0 && q.Query.Has("sinceSeconds"):
		return l, badRequest("limitBytes and sinceSeconds must be greater than 0")
	case !isKnown:
		return l, badRequest("stream is %.40q; must be All, Stdout or Stderr", q.Query.Get("stream"))
	case seconds > 0 && q.Query.Has("sinceTime"):
		return l, badRequest("sinceSeconds excludes sinceTime")
	case seconds > 0:
		l.since = time.Now().Add(-time.Duration(min(seconds, math.MaxUint32)) * time.Second)
	case q.Query.Has("sinceTime"):
		l.since, err = time.Parse(time.RFC3339, q.Query.Get("sinceTime"))
		if err != nil {
			return l, badRequest("sinceTime is %.40q; must be as in RFC 3339", q.Query.Get("sinceTime"))
		}
	}

	l.showsTimes = q.Flag("timestamps")
	l.onlyNew = tail == 0 && q.Query.Has("tailLines")
	l.limit = int64(cmp.Or(limit, math.MaxInt64))
	l.LogOptions = state.LogOptions{
		Container: q.Query.Get("container"), Tail: int(min(tail, math.MaxInt32)), Previous: q.Flag("previous"),
		Follow: q.Flag("follow") && !q.Flag("previous"), Timestamps: l.showsTimes || !l.since.IsZero(),
		Stream: stream,
	}

	// The node skips what is older, and copyLines applies the exact time.
	if !l.onlyNew {
		l.Since = l.since
	}

	return l, nil
}

func (s *Server) serveLog(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	l, err := parseLogQuery(q)
	if err != nil {
		return err
	}

	log, err := s.openLog(r.Context(), q, &l)
	if err != nil {
		return err
	}
	defer log.Close()

	if websocket.IsWebSocketUpgrade(r) {
		return l.serveSocket(w, r, log)
	}
	defer breakOffWith(r.Context(), w)()

	w.Header().Set("Content-Type", "text/plain")
	w.WriteHeader(http.StatusOK)
	flush := http.NewResponseController(w).Flush
	_ = flush()
	if r.Method == http.MethodHead {
		return nil
	}

	flushing := writerFunc(func(b []byte) (int, error) {
		n, err := w.Write(b)
		_ = flush()
		return n, err
	})
	if l.copyLines(flushing, log) != nil {
		breakOff(w)
	}

	return nil
}

func (l *logQuery) serveSocket(w http.ResponseWriter, r *http.Request, log io.ReadCloser) error {
	ctx, s, err := acceptSocket(w, r, "binary.k8s.io", "base64.binary.k8s.io", "")
	if err != nil {
		return err
	}
	defer s.close()
	defer context.AfterFunc(ctx, func() { log.Close() })()

	s.inputs(ctx)
	if l.copyLines(s, log) == nil {
		s.finish(ctx)
	}

	return nil
}

func (s *Server) openLog(ctx context.Context, q *kube.Request, l *logQuery) (log io.ReadCloser, _ error) {
	pod, err := s.findPod(ctx, q.Namespace, q.Name)
	if err != nil {
		return nil, err
	}

	container, err := findContainer(pod, q)
	if err != nil {
		return nil, err
	}

	exit := lastExit(pod, container.Name)
	if l.Previous && exit == nil {
		return nil, badRequest("previous terminated container %q in pod %q not found", container.Name, pod.Name)
	}

	if err := checkHasRun(pod, container.Name); err != nil {
		return nil, err
	}

	isStep := slices.ContainsFunc(pod.Init, func(c workload.Container) bool {
		return c.Name == container.Name && !c.Sidecar
	})

	if pod.Status.Node == "" || isStep && exit != nil && exit.Code == 0 {
		l.Follow = false
	}

	if l.onlyNew { // to a node, a tail of 0 is all
		l.Tail, l.skipsLine = 1, true
		if l.Follow {
			l.skipsLine, err = s.hasLog(ctx, pod.Key(), l)
		}
	}

	if err == nil {
		log, err = s.Logs(ctx, pod.Key(), l.LogOptions)
	}
	if err != nil && kube.StatusOf(err).Code == http.StatusInternalServerError { // the fault is the other node's
		err = unavailable("reading the log of pod %s: %v", pod.Key(), err)
	}

	return log, err
}

// checkHasRun answers as a kubelet does. As in Kubernetes, a pod without a node has an empty log instead.
func checkHasRun(pod *workload.Pod, container string) error {
	// A container that its node has stopped has no exit, so its status does not tell whether it has run.
	if pod.Status.Node == "" || pod.Status.Stop != "" {
		return nil
	}

	why := podview.FirstWait(pod, container)
	switch why {
	case "":
		return nil
	case "ErrImagePull":
		why = "image can't be pulled"
	case "ImagePullBackOff":
		why = "trying and failing to pull image"
	}

	return badRequest("container %q in pod %q is waiting to start: %s", container, pod.Name, why)
}

func lastExit(pod *workload.Pod, container string) *workload.Exit {
	for _, c := range pod.Status.Containers {
		if c.Name == container {
			return c.Exit
		}
	}
	return pod.Status.Exit
}

func (s *Server) hasLog(ctx context.Context, pod string, l *logQuery) (bool, error) {
	log, err := s.Logs(ctx, pod, state.LogOptions{Container: l.Container, Stream: l.Stream, Tail: 1})
	if err != nil {
		return false, err
	}
	defer log.Close()
	n, err := io.Copy(io.Discard, io.LimitReader(log, 1))
	return n > 0, err
}

const stampBytes = len("2006-01-02T15:04:05.000000000Z ")

// copyLines passes on what it has, also a line without its end.
func (l *logQuery) copyLines(to io.Writer, log io.Reader) error {
	var out, stamp []byte
	buffer := make([]byte, 32<<10)
	skips := l.skipsLine
	for left := l.limit; left > 0; {
		out = out[:0]
		n, err := log.Read(buffer)
		for part := range bytes.Lines(buffer[:n]) {
			if missing := min(stampBytes-len(stamp), len(part)); l.Timestamps && missing > 0 {
				stamp = append(stamp, part[:missing]...)
				part = part[missing:]
				if len(stamp) < stampBytes {
					continue
				}

				written, _ := time.Parse(time.RFC3339, string(stamp[:stampBytes-1])) // the node has formatted it
				skips = skips || written.Before(l.since)
				if l.showsTimes && !skips {
					out = append(out, stamp...)
				}
			}

			if !skips {
				out = append(out, part...)
			}
			if bytes.HasSuffix(part, []byte("\n")) {
				stamp, skips = stamp[:0], false
			}
		}

		if size := min(int64(len(out)), left); size > 0 {
			if _, err := to.Write(out[:size]); err != nil {
				return err
			}
			left -= size
		}

		if errors.Is(err, io.EOF) || errors.Is(err, state.ErrPodMoved) { // to the API, that is another pod
			break
		}
		if err != nil {
			return err
		}
	}

	return nil
}
