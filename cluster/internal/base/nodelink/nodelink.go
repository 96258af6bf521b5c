// Package nodelink is what API servers and the addon of package nodeapi say to each other, on the connections that
// nodes have anyway. A connection carries a line with a [Question], a line with an [Answer], and the answer's body.
package nodelink

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// Addon is the name of the addon.
const Addon = "nodeapi"

// Timeout bounds a whole exchange.
const Timeout = time.Minute

// The bounds on what the other side may send, since it may be a worker.
const (
	maxQuestionBytes = 1 << 20
	maxAnswerBytes   = 4 << 10
	maxBodyBytes     = 256 << 20
)

// Question has one of Get, Review, PublicKey and Pods.
type Question struct {
	// Get is from an API server to a node, for a user whom the server has authorized. The others go the other way.
	Get *Get `json:"get,omitempty"`

	// Node is who asks, and IsWorker its role. A server overwrites what a worker says here.
	Node     string `json:"node,omitempty"`
	IsWorker bool   `json:"worker,omitempty"`

	Review *Review `json:"review,omitempty"`
	// PublicKey, in PKIX, asks for the node's certificate. The body has that and then the CA's, in PEM.
	PublicKey []byte `json:"publicKey,omitempty"`
	// Pods asks for a PodList with the pods of these keys that are placed on the node.
	Pods *[]string `json:"pods,omitempty"`
}

// Get is a request for one of the node's paths.
type Get struct {
	Path           string `json:"path"`
	Query          string `json:"query,omitempty"`
	AcceptEncoding string `json:"acceptEncoding,omitempty"`
}

// Review asks whether a client of the node's port may get a subresource of that node.
type Review struct {
	Token string `json:"token,omitempty"`
	// Certificate is the one whose key the client has proved to have, in DER.
	Certificate []byte `json:"certificate,omitempty"`
	Subresource string `json:"subresource"`
}

// Answer has a status of HTTP. With another status than 200, the body is a text that says why.
type Answer struct {
	Code        int    `json:"code"`
	ContentType string `json:"contentType,omitempty"`
	IsGzip      bool   `json:"gzip,omitempty"`
	Size        int64  `json:"size"`

	Body []byte `json:"-"`
}

// Refuse returns an answer with a reason.
func Refuse(code int, format string, args ...any) Answer {
	return Answer{Code: code, Body: fmt.Appendf(nil, format, args...)}
}

// DialFunc is cluster.Node.DialAddon.
type DialFunc func(ctx context.Context, node, addon string) (net.Conn, error)

// Stream asks a node, and hands receive the answer without its Body.
func Stream(ctx context.Context, dial DialFunc, node string, q Question, receive func(Answer, io.Reader) error) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	c, err := dial(ctx, node, Addon)
	if err != nil {
		return fmt.Errorf("connecting: %w", err)
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	if err := json.NewEncoder(c).Encode(q); err != nil {
		return fmt.Errorf("sending the request: %w", err)
	}

	a, body, err := readAnswer(c)
	if err != nil {
		return fmt.Errorf("reading the answer: %w", err)
	}

	return receive(a, body)
}

func readAnswer(from io.Reader) (a Answer, body io.Reader, _ error) {
	buffered := bufio.NewReaderSize(from, maxAnswerBytes)
	line, err := buffered.ReadSlice('\n')
	if err != nil {
		return a, nil, err
	}

	if err := json.Unmarshal(line, &a); err != nil {
		return a, nil, err
	}
	if a.Size < 0 || a.Size > maxBodyBytes {
		return a, nil, fmt.Errorf("it has %d bytes; must have at most %d", a.Size, maxBodyBytes)
	}
	if a.Code != http.StatusOK && (a.Code < 400 || a.Code > 599) {
		return a, nil, fmt.Errorf("it has the status %d", a.Code)
	}

	return a, io.LimitReader(buffered, a.Size), nil
}

// Ask is Stream for the answer of a server, with its whole Body.
func Ask(ctx context.Context, dial DialFunc, node string, q Question) (whole Answer, err error) {
	err = Stream(ctx, dial, node, q, func(a Answer, body io.Reader) error {
		whole = a
		whole.Body = make([]byte, a.Size)
		_, err := io.ReadFull(body, whole.Body)
		return err
	})
	return whole, err
}

// AnswerFunc answers until ctx ends.
type AnswerFunc func(context.Context, Question) Answer

// Serve answers the question on a connection. Failures need no report, since the other side notices them.
func Serve(ctx context.Context, c net.Conn, answer AnswerFunc) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	var q Question
	line, err := bufio.NewReader(io.LimitReader(c, maxQuestionBytes)).ReadBytes('\n')
	if err != nil || json.Unmarshal(line, &q) != nil {
		return
	}

	a := answer(ctx, q)
	a.Size = int64(len(a.Body))
	if json.NewEncoder(c).Encode(a) == nil && a.Size > 0 {
		_, _ = c.Write(a.Body)
	}
}
