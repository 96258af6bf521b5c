package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"
)

// conn speaks as much of RESP2 as the workloads need, for one goroutine at a time. A call has no timeout: it fails when
// the workload's context kills the server.
type conn struct {
	socket  net.Conn
	in      *bufio.Reader
	request []byte // reused
}

// dial waits until the server listens.
func dial(ctx context.Context, addr string) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	for {
		socket, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err == nil {
			return &conn{socket: socket, in: bufio.NewReader(socket)}, nil
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// callAndSync runs a write, and in the same round trip waits until the primary and a number of replicas have synced it.
// It returns how many servers have. A timeout of 0 means none.
func (c *conn) callAndSync(replicas int, timeout time.Duration, write ...string) (_ string, copies int, _ error) {
	responses, err := c.call(write, []string{"WAITAOF", "1", strconv.Itoa(replicas), formatMillis(timeout)})
	if err != nil {
		return "", 0, err
	}
	if len(responses) != 3 {
		return "", 0, fmt.Errorf("unexpected responses %q", responses)
	}

	local, err1 := strconv.Atoi(responses[1])
	remote, err2 := strconv.Atoi(responses[2])
	return responses[0], local + remote, errors.Join(err1, err2)
}

func formatMillis(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }

// call pipelines the commands, and returns their responses with arrays flattened.
func (c *conn) call(commands ...[]string) (responses []string, err error) {
	c.request = c.request[:0]
	for _, command := range commands {
		c.appendHeader('*', len(command))
		for _, word := range command {
			c.appendHeader('$', len(word))
			c.request = append(c.request, word...)
			c.request = append(c.request, "\r\n"...)
		}
	}

	if _, err := c.socket.Write(c.request); err != nil {
		return nil, err
	}
	return c.readResponses(len(commands))
}

func (c *conn) appendHeader(kind byte, length int) {
	c.request = append(c.request, kind)
	c.request = strconv.AppendInt(c.request, int64(length), 10)
	c.request = append(c.request, "\r\n"...)
}

func (c *conn) readResponses(pending int) ([]string, error) {
	responses := make([]string, 0, pending+1)
	for ; pending > 0; pending-- {
		line, err := c.in.ReadString('\n')
		if err != nil {
			return nil, err
		}

		kind, text := line[0], strings.TrimSpace(line[1:])
		if kind == '+' || kind == ':' {
			responses = append(responses, text)
			continue
		}

		length, err := strconv.Atoi(text)
		if err != nil || length < 0 { // an error, or a missing key
			return nil, fmt.Errorf("unexpected response %q", line)
		}
		if kind == '*' {
			pending += length
			continue
		}

		bulk := make([]byte, length+len("\r\n"))
		if _, err := io.ReadFull(c.in, bulk); err != nil {
			return nil, err
		}
		responses = append(responses, string(bulk[:length]))
	}
	return responses, nil
}
