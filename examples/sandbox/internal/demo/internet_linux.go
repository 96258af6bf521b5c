package demo

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// All of these are addresses of one host of the site, which no packet leaves.
const (
	allowedAddr   = "203.0.113.1"
	otherAddr     = "203.0.113.2"
	listedAddr    = "203.0.113.3"
	closedAddr    = "198.51.100.1"
	linkLocalAddr = "169.254.10.10"
)

var zone = map[string]string{
	"allowed.example.": allowedAddr,
	"other.example.":   otherAddr,
	"inward.example.":  "10.0.0.1", // the cluster's server
}

// internet is a web server and a name server outside the cluster.
type internet struct {
	closers []io.Closer
	asked   sync.Map // has each name that the name server was asked for
}

func (i *internet) open(ctx context.Context, host *netns.NS) error {
	for _, addr := range []string{allowedAddr, otherAddr, listedAddr, closedAddr, linkLocalAddr} {
		if err := host.AddAddr(box.Interface, netip.MustParsePrefix(addr+"/32")); err != nil {
			return err
		}
	}

	listener, err := host.Listen(ctx, "tcp", ":80")
	if err != nil {
		return err
	}

	web := &http.Server{Handler: http.HandlerFunc(greet), ReadHeaderTimeout: time.Minute}
	i.closers = append(i.closers, web)
	go func() { _ = web.Serve(listener) }() // until close

	socket, err := host.ListenPacket(ctx, "udp", allowedAddr+":53")
	if err != nil {
		return err
	}

	i.closers = append(i.closers, socket)
	go func() { _ = dns.ActivateAndServe(nil, socket, i) }() // until close
	return nil
}

// greet answers the path /endless until the connection is reset.
func greet(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/endless" {
		fmt.Fprintln(w, "this is", r.Host)
		return
	}

	for {
		time.Sleep(50 * time.Millisecond)
		fmt.Fprint(w, strings.Repeat("more ", 100))
		if http.NewResponseController(w).Flush() != nil {
			return
		}
	}
}

func (i *internet) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	question, answer := query.Question[0], new(dns.Msg).SetReply(query)
	name := dns.CanonicalName(question.Name)
	i.asked.Store(name, true)

	answer.RecursionAvailable = true
	if addr, exists := zone[name]; !exists {
		answer.Rcode = dns.RcodeNameError
	} else if question.Qtype == dns.TypeA {
		header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}
		answer.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(addr)}}
	}

	_ = w.WriteMsg(answer) // the resolver asks again
}

func (i *internet) wasAskedFor(name string) bool {
	_, was := i.asked.Load(name + ".")
	return was
}

func (i *internet) close() {
	for _, closer := range i.closers {
		closer.Close()
	}
}
