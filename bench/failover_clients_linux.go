package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	controlURL   = "http://127.0.0.1:8000"
	headlessName = "all.default.svc.cluster.local."

	vipInterval    = 25 * time.Millisecond
	dnsInterval    = 100 * time.Millisecond
	requestTimeout = 5 * time.Second
)

// synTimeout is when the kernel repeats a SYN that got no response.
const synTimeout = time.Second

var errLostSYN = errors.New("the first SYN got no response")

// request makes an HTTP request on a new connection, and returns the body of the response.
func (m *siteMachine) request(ctx context.Context, method, url, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}

	// The transport would let a dial outlive the request.
	dial := func(_ context.Context, network, addr string) (net.Conn, error) { return m.dialOnce(ctx, network, addr) }
	response, err := (&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return "", fmt.Errorf("from %s: %w", m.Name, err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("from %s: %s: %s", m.Name, response.Status, outputTail(text))
	}

	return string(text), err
}

// dialOnce fails if the first SYN was lost. Time alone does not tell, since the machine may be busy. Neither does a
// retransmission alone, since one follows at once if the SYN meets an old socket in TIME-WAIT.
func (m *siteMachine) dialOnce(ctx context.Context, network, addr string) (net.Conn, error) {
	began := time.Now()
	conn, err := m.Net.DialContext(ctx, network, addr)
	if err != nil || time.Since(began) < synTimeout {
		return conn, err
	}

	if err := checkNoRetransmission(conn.(*net.TCPConn)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

func checkNoRetransmission(conn *net.TCPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var info *unix.TCPInfo
	controlErr := raw.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO)
	})
	if err := errors.Join(controlErr, err); err != nil {
		return err
	}

	if info.Total_retrans > 0 {
		return errLostSYN
	}
	return nil
}

// resolve returns the addresses of the headless service. It is an error if there are none.
func (m *siteMachine) resolve(ctx context.Context, server string) (addrs []netip.Addr, err error) {
	conn, err := m.Net.DialContext(ctx, "udp", server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	query := new(dns.Msg).SetQuestion(headlessName, dns.TypeA)
	client := dns.Client{Timeout: requestTimeout}
	response, _, err := client.ExchangeWithConnContext(ctx, query, &dns.Conn{Conn: conn})
	if err != nil {
		return nil, fmt.Errorf("from %s: %w", m.Name, err)
	}

	for _, record := range response.Answer {
		if a, ok := record.(*dns.A); ok {
			addr, _ := netip.AddrFromSlice(a.A.To4())
			addrs = append(addrs, addr)
		}
	}

	if len(addrs) == 0 {
		return nil, fmt.Errorf("from %s: %s without an address", m.Name, dns.RcodeToString[response.Rcode])
	}
	return addrs, nil
}

// awaitBackends waits until a URL has given so many different responses, and returns them in order.
func (m *siteMachine) awaitBackends(ctx context.Context, url string, count int) ([]string, error) {
	seen := map[string]bool{}
	err := m.await(ctx, "the backends of "+url, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()

		for range 2 * count {
			response, err := m.request(ctx, "GET", url, "")
			if err != nil {
				return err
			}
			seen[response] = true
		}

		if len(seen) != count {
			return fmt.Errorf("%d backends respond; want %d", len(seen), count)
		}
		return nil
	})

	return slices.Sorted(maps.Keys(seen)), err
}

// webService has one pod on each machine of a site.
type webService struct {
	site      *site
	vip       string
	dnsServer string // at which each machine reaches its own; empty without DNS
}

func (w webService) url() string { return "http://" + w.vip + "/" }

// awaitPods waits until every machine leads clients to every pod, and returns the pods' responses in order.
func (w webService) awaitPods(ctx context.Context) (responses []string, err error) {
	pods := len(w.site.machines)
	for _, m := range w.site.machines {
		responses, err = m.awaitBackends(ctx, w.url(), pods)
		if err != nil {
			return nil, err
		}
		if w.dnsServer == "" {
			continue
		}

		err := m.await(ctx, headlessName, func(ctx context.Context) error {
			addrs, err := m.resolve(ctx, w.dnsServer)
			if err == nil && len(addrs) != pods {
				return fmt.Errorf("it has the addresses %v; want %d", addrs, pods)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	return responses, nil
}

func (w webService) streamToVIP(ctx context.Context, from []*siteMachine) *streams {
	clients := newStreams()
	for _, m := range from {
		clients.add(vipInterval, func() error {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()

			_, err := m.request(ctx, "GET", w.url(), "")
			return err
		})
	}

	return clients
}

// streamToDNS also fails a query whose response has the unwanted address.
func (w webService) streamToDNS(ctx context.Context, from []*siteMachine, unwanted netip.Addr) *streams {
	clients := newStreams()
	if w.dnsServer == "" {
		return clients
	}

	for _, m := range from {
		clients.add(dnsInterval, func() error {
			addrs, err := m.resolve(ctx, w.dnsServer)
			if slices.Contains(addrs, unwanted) {
				return fmt.Errorf("%s still resolves to %v", m.Name, unwanted)
			}
			return err
		})
	}

	return clients
}

// timeAvoidance has clients on all other machines while an outage takes the victim's pod. It counts from the time that
// strike returns.
func (w webService) timeAvoidance(
	ctx context.Context, victim *siteMachine, pod netip.Addr, strike func() (time.Time, error),
) (avoidance, error) {
	survivors := w.site.allBut(victim)
	toVIP, toDNS := w.streamToVIP(ctx, survivors), w.streamToDNS(ctx, survivors, pod)

	outageAt, err := strike()
	if err == nil {
		err = errors.Join(toVIP.awaitRecovery(ctx, outageAt), toDNS.awaitRecovery(ctx, outageAt))
	}

	vip, names := toVIP.stop(), toDNS.stop()
	if err == nil && w.dnsServer != "" && names.failed == 0 {
		err = fmt.Errorf("DNS has never named the pod at %v", pod)
	}

	return avoidance{vip: vip.failingFor(outageAt), dns: names.failingFor(outageAt)}, err
}
