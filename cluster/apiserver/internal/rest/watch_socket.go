package rest

import (
	"bytes"
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// hangUpTimeout is how long a WebSocket stays open after its watch has ended, for the last events and the client's
// answer to the close.
const hangUpTimeout = time.Second

// eventSocket is the WebSocket of a watch. Each event is one text message.
type eventSocket struct {
	conn    *websocket.Conn
	end     context.CancelFunc // of the watch
	running sync.WaitGroup
}

// acceptEventSocket also returns a context that ends with ctx, or when the client has gone. The caller has to call
// close.
func acceptEventSocket(
	ctx context.Context, w http.ResponseWriter, r *http.Request,
) (context.Context, *eventSocket, error) {
	// The guard has removed the protocol with the token. A watch has none of its own, but a client that has offered any
	// expects one of them back.
	header := w.Header().Clone()
	if offered := websocket.Subprotocols(r); len(offered) > 0 {
		header.Set("Sec-Websocket-Protocol", offered[0])
	}

	upgrader := websocket.Upgrader{
		HandshakeTimeout: stallTimeout,
		Error:            func(http.ResponseWriter, *http.Request, int, error) {},
		// Kubernetes' clients send any origin. The guard has ignored what a browser adds for another site.
		CheckOrigin: func(*http.Request) bool { return true },
	}

	conn, err := upgrader.Upgrade(w, r, header)
	if err != nil {
		return nil, nil, badRequest("%v", err)
	}

	ctx, end := context.WithCancel(ctx)
	s := &eventSocket{conn: conn, end: end}
	conn.SetPingHandler(s.sendPong)

	connected, disconnect := context.WithCancel(context.WithoutCancel(ctx))
	s.running.Go(func() {
		s.dropMessages()
		disconnect()
		end()
	})

	// Closing the connection also frees a write to a client that does not read.
	s.running.Go(func() {
		<-ctx.Done()
		retry.Sleep(connected, hangUpTimeout)
		conn.Close()
	})

	return ctx, s, nil
}

// dropMessages reads until the client closes or the connection fails. Reading answers pings and the close.
func (s *eventSocket) dropMessages() {
	for {
		if _, _, err := s.conn.NextReader(); err != nil {
			return
		}
	}
}

// sendPong has the patience of an event. The default handler breaks the connection of a client that reads slowly.
func (s *eventSocket) sendPong(data string) error {
	return s.conn.WriteControl(websocket.PongMessage, []byte(data), time.Now().Add(stallTimeout))
}

// sendEvents takes one event on each line.
func (s *eventSocket) sendEvents(lines []byte) error {
	for event := range bytes.Lines(lines) {
		if err := s.conn.SetWriteDeadline(time.Now().Add(stallTimeout)); err != nil {
			return err
		}
		if err := s.conn.WriteMessage(websocket.TextMessage, event); err != nil {
			return err
		}
	}

	return nil
}

func (s *eventSocket) close() {
	s.end()

	message := websocket.FormatCloseMessage(websocket.CloseNormalClosure, "")
	_ = s.conn.WriteControl(websocket.CloseMessage, message, time.Now().Add(hangUpTimeout)) // the client may be gone
	s.running.Wait()
}
