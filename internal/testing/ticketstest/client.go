package ticketstest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// ErrRefused means that a request had no effect: it was never sent, or the service says so. After any other error,
// the effect is unknown.
var ErrRefused = errors.New("refused")

// requestTimeout is well above the service's own timeout.
const requestTimeout = 20 * time.Second

// Dialer is where a client is: a *netns.NS, or a *net.Dialer.
type Dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Client talks to one address of the service, and never repeats a write. Its methods are safe for concurrent use.
type Client struct {
	addr string
	http *http.Client
}

// NewClient returns a client that makes a new connection for each request.
func NewClient(from Dialer, addr string) *Client { return newClient(from, addr, false) }

func newClient(from Dialer, addr string, keepAlive bool) *Client {
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
		defer cancel()

		conn, err := from.DialContext(ctx, network, addr)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrRefused, err)
		}
		return conn, nil
	}

	transport := &http.Transport{DialContext: dial, DisableKeepAlives: !keepAlive}
	return &Client{addr: addr, http: &http.Client{Transport: transport, Timeout: requestTimeout}}
}

// call decodes the answer into result, unless result is nil.
func (c *Client) call(ctx context.Context, method, path string, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+c.addr+path, nil)
	if err != nil {
		return err
	}

	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode == http.StatusServiceUnavailable:
		return fmt.Errorf("%s %s: %w: %s", method, request.URL, ErrRefused, body)
	case response.StatusCode != http.StatusOK:
		return fmt.Errorf("%s %s: %s: %s", method, request.URL, response.Status, body)
	case result == nil:
		return nil
	}

	return json.Unmarshal(body, result)
}

// Take takes the next number of a queue.
func (c *Client) Take(ctx context.Context, queue string) (number int, err error) {
	err = c.call(ctx, http.MethodPost, "/queues/"+queue, &number)
	return number, err
}

// Last reads the last number of a queue.
func (c *Client) Last(ctx context.Context, queue string) (number int, err error) {
	err = c.call(ctx, http.MethodGet, "/queues/"+queue, &number)
	return number, err
}

func (c *Client) checkReady(ctx context.Context) error {
	return c.call(ctx, http.MethodGet, "/readyz", nil)
}

// Status is what the trials need of raftstore.Stats.
type Status struct {
	Cluster, Leader, Waiting string
	Leading                  bool
	Voters, HealthyVoters    int
}

// Status returns a copy's own view of the store.
func (c *Client) Status(ctx context.Context) (status Status, err error) {
	err = c.call(ctx, http.MethodGet, "/status", &status)
	return status, err
}

// CheckWhole returns the status of the store's leader, if the copies are ready and are the voters of one cluster.
func CheckWhole(ctx context.Context, copies []*Client) (leader Status, _ error) {
	clusters := map[string]bool{}
	for _, c := range copies {
		if err := c.checkReady(ctx); err != nil {
			return Status{}, err
		}

		status, err := c.Status(ctx)
		if err != nil {
			return Status{}, err
		}

		clusters[status.Cluster] = true
		if status.Leading {
			leader = status
		}
	}

	if len(clusters) != 1 || leader.Voters != len(copies) || leader.HealthyVoters != len(copies) {
		return Status{}, fmt.Errorf("%d copies are in %d clusters, and a leader has %+v",
			len(copies), len(clusters), leader)
	}

	return leader, nil
}

// Report is the work of one leader of the periodic job.
type Report struct {
	Leader      string
	Token       uint64
	First, Last uint64 // the revisions of the leader's first and latest write
}

// Reports returns the reports in the order of their tokens.
func (c *Client) Reports(ctx context.Context) (reports []Report, err error) {
	err = c.call(ctx, http.MethodGet, "/reports", &reports)
	return reports, err
}

// ErrLateWrite means that the fence has failed.
var ErrLateWrite = errors.New("an old leader has written after its successor")

// CheckFence returns nil or ErrLateWrite.
func CheckFence(reports []Report) error {
	for i := 1; i < len(reports); i++ {
		if reports[i-1].Last >= reports[i].First {
			return fmt.Errorf("%w: %+v, then %+v", ErrLateWrite, reports[i-1], reports[i])
		}
	}
	return nil
}
