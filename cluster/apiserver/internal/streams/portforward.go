package streams

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const (
	forwardProtocol = "portforward.k8s.io"
	tunnelProtocol  = "SPDY/3.1+" + forwardProtocol

	maxForwarded    = 1024 // connections of one session
	maxChannelPorts = 32

	// DialPod cannot pass on the end of one direction, and kubectl does not tell it from the end of both. So after its
	// client's input, a pod may go on until it pauses for lastPause, and at most for lastAnswer.
	lastPause  = 2 * time.Second
	lastAnswer = time.Minute
)

// forwarder connects to the ports of one pod.
type forwarder struct {
	*Server
	pod   string
	ports []int32 // if the request names any, then admission has seen only these
}

func (s *Server) forwardPorts(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	f := forwarder{Server: s, pod: q.Namespace + "/" + q.Name}
	for _, text := range splitList(q.Query["ports"]) {
		port, err := parsePort(text)
		if err != nil {
			return err
		}
		f.ports = append(f.ports, int32(port))
	}

	if _, err := s.enterPod(r.Context(), q, &corev1.PodPortForwardOptions{Ports: f.ports}); err != nil {
		return err
	}

	if !websocket.IsWebSocketUpgrade(r) {
		ctx, session, err := acceptSession(w, r, forwardProtocol)
		if err == nil {
			f.serveSession(ctx, session)
		}
		return err
	}

	if !slices.Contains(splitList(r.Header.Values(protocolHeader)), tunnelProtocol) {
		return f.serveChannels(w, r)
	}

	ctx, socket, err := acceptSocket(w, r, tunnelProtocol)
	if err != nil {
		return err
	}
	defer socket.close()

	ctx, session, err := tunnelSession(ctx, socket)
	if err == nil {
		f.serveSession(ctx, session)
	}

	return err
}

// serveSession takes two streams for each connection: one for its data, and one for its error.
func (f forwarder) serveSession(ctx context.Context, s *session) {
	defer s.close()
	var open atomic.Int32
	for unpaired := map[string]httpstream.Stream{}; len(unpaired) <= maxForwarded; {
		data := s.acceptStream(ctx)
		if data == nil {
			return
		}

		id := data.Headers().Get(corev1.PortForwardRequestIDHeader)
		failure := unpaired[id]
		if failure == nil {
			unpaired[id] = data
			continue
		}

		delete(unpaired, id)
		if data.Headers().Get(corev1.StreamType) == corev1.StreamTypeError {
			data, failure = failure, data
		}

		port, err := parsePort(data.Headers().Get(corev1.PortHeader))
		if open.Add(1) > maxForwarded {
			_, _ = fmt.Fprintf(failure, "at most %d connections are forwarded at once", maxForwarded)
			return
		}

		s.running.Go(func() {
			defer open.Add(-1)
			if err == nil {
				err = f.joinPort(ctx, port, data, data, &s.running)
			}
			if err != nil {
				_, _ = io.WriteString(failure, err.Error())
			}
			s.endStream(data)
			s.endStream(failure)
		})
	}
}

// serveChannels is for the clients without SPDY. Each port has one connection, and two channels that begin with its
// number.
func (f forwarder) serveChannels(w http.ResponseWriter, r *http.Request) error {
	if len(f.ports) == 0 || len(f.ports) > maxChannelPorts {
		return badRequest("ports must have 1 to %d numbers", maxChannelPorts)
	}

	ctx, s, err := acceptSocket(w, r, channelProtocols...)
	if err != nil {
		return err
	}
	defer s.close()

	var channels []byte
	for i := range f.ports {
		channels = append(channels, byte(2*i))
	}

	var connections sync.WaitGroup
	for i, input := range s.inputs(ctx, channels...) {
		port := uint16(f.ports[i])
		data := s.output(channels[i])
		failure := s.output(channels[i] + 1)
		_, _ = io.MultiWriter(data, failure).Write(binary.LittleEndian.AppendUint16(nil, port))

		connections.Go(func() {
			defer input.Close()
			if err := f.joinPort(ctx, port, input, data, &s.running); err != nil {
				_, _ = io.WriteString(failure, err.Error())
			}
		})
	}

	connections.Wait()
	s.finish(ctx)
	return nil
}

// joinPort returns only an error of connecting, since kubectl gives up all connections at the error of one. The caller
// ends the input.
func (f forwarder) joinPort(
	ctx context.Context, port uint16, input io.Reader, output io.Writer, running *sync.WaitGroup,
) error {
	if len(f.ports) > 0 && !slices.Contains(f.ports, int32(port)) {
		return fmt.Errorf("port %d is not among the request's ports", port)
	}

	pod, err := f.DialPod(ctx, f.pod, port)
	if err != nil {
		return err // DialPod names the port and the pod
	}
	defer pod.Close()
	defer context.AfterFunc(ctx, func() { pod.Close() })()

	var inputEnded atomic.Pointer[time.Time]
	renewDeadline := func() {
		if ended := inputEnded.Load(); ended != nil {
			_ = pod.SetReadDeadline(time.Now().Add(min(lastPause, lastAnswer-time.Since(*ended))))
		}
	}

	running.Go(func() {
		if _, err := io.Copy(pod, input); err == nil {
			inputEnded.Store(new(time.Now()))
			renewDeadline()
		}
	})

	_, _ = io.Copy(writerFunc(func(b []byte) (int, error) { defer renewDeadline(); return output.Write(b) }), pod)
	return nil
}
