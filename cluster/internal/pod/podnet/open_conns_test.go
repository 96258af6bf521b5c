package podnet

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
)

// switchedConns are openConns whose policies deny all flows or none.
type switchedConns struct {
	openConns
	denies   atomic.Bool
	verdicts int // guarded by mu
}

func newSwitchedConns(t *testing.T) *switchedConns {
	o := &switchedConns{}
	o.isDenied = func(dialedFlow) bool {
		o.verdicts++
		return o.denies.Load()
	}
	t.Cleanup(o.close)
	return o
}

func (o *switchedConns) deny(denies bool) {
	o.denies.Store(denies)
	o.recheck(nil, true)
}

func flowTo(host byte, protocol clusterparts.Protocol) dialedFlow {
	to := netip.AddrFrom4([4]byte{127, 1, 1, host})
	return dialedFlow{netip.MustParseAddr("127.1.0.1"), netip.AddrPortFrom(to, 80), protocol}
}

func (o *switchedConns) pipe(t *testing.T, flow dialedFlow) (client, server net.Conn) {
	client, server = net.Pipe()
	client = o.add(flow, client)
	t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

// readInBackground delivers the result of one Read.
func readInBackground(c net.Conn) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := c.Read(make([]byte, 1))
		result <- err
	}()
	return result
}

func TestDeniedStreamIsHeldAndThenReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newSwitchedConns(t)
		client, server := o.pipe(t, flowTo(1, clusterparts.TCP))

		for range 2 { // the time of an earlier hold does not count
			atClient, atServer := readInBackground(client), readInBackground(server)
			synctest.Wait()
			o.deny(true)
			synctest.Wait()
			go client.Write([]byte("x"))
			go server.Write([]byte("x"))

			time.Sleep(holdTime - time.Millisecond)
			if len(atClient)+len(atServer) > 0 {
				t.Fatal("a read returns while the connection is denied")
			}

			o.deny(false)
			if err := errors.Join(<-atClient, <-atServer); err != nil {
				t.Fatalf("allowed again: %v", err)
			}
		}

		start := time.Now()
		o.deny(true)
		waiting := readInBackground(client)
		time.Sleep(time.Second)
		o.deny(true)
		if err := <-waiting; !errors.Is(err, syscall.ECONNRESET) || time.Since(start) != holdTime {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		if err := <-readInBackground(server); err == nil {
			t.Error("the server's end is open")
		}
	})
}

func TestHeldStreamKeepsDeadlinesAndCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newSwitchedConns(t)
		client, _ := o.pipe(t, flowTo(1, clusterparts.TCP))
		expect := func(result <-chan error, want error, after time.Duration) {
			t.Helper()
			start := time.Now()
			if err := <-result; !errors.Is(err, want) || time.Since(start) != after {
				t.Errorf("got %v after %v, want %v after %v", err, time.Since(start), want, after)
			}
		}

		o.deny(true)
		waiting := readInBackground(client)
		synctest.Wait()
		client.SetDeadline(time.Now().Add(time.Second))
		expect(waiting, os.ErrDeadlineExceeded, time.Second)

		client.SetDeadline(time.Now().Add(time.Minute))
		o.deny(false)
		expect(readInBackground(client), os.ErrDeadlineExceeded, time.Minute)

		client.SetDeadline(time.Time{})
		o.deny(true)
		waiting = readInBackground(client)
		synctest.Wait()
		client.Close()
		expect(waiting, net.ErrClosed, 0)

		late, _ := o.pipe(t, flowTo(2, clusterparts.TCP)) // it was denied during its dial
		waiting = readInBackground(late)
		synctest.Wait()
		o.close()
		expect(waiting, syscall.ECONNRESET, 0)
	})
}

func TestDeniedDatagramsAreLostUntilAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newSwitchedConns(t)
		client, server := o.pipe(t, flowTo(1, clusterparts.UDP))
		atClient, atServer := readInBackground(client), readInBackground(server)

		for _, isDenied := range []bool{true, false} {
			o.deny(isDenied)
			_, clientErr := client.Write([]byte("x"))
			_, serverErr := server.Write([]byte("x"))
			time.Sleep(time.Hour)

			arrived, err := len(atClient)+len(atServer), errors.Join(clientErr, serverErr)
			if err != nil || isDenied && arrived > 0 || !isDenied && arrived < 2 {
				t.Fatalf("denied: %v; %d datagrams have arrived; %v", isDenied, arrived, err)
			}
		}
	})
}

func TestDialsAndChangesCostWhatTheyTouch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newSwitchedConns(t)
		var clients []net.Conn
		for host := range byte(200) {
			client, _ := o.pipe(t, flowTo(host, clusterparts.TCP))
			clients = append(clients, client)
			time.Sleep(time.Second)
		}

		o.recheck([]netip.Addr{flowTo(7, clusterparts.TCP).to.Addr()}, false)
		if o.verdicts != len(clients)+1 {
			t.Errorf("%d dials and one change took %d verdicts", len(clients), o.verdicts)
		}

		o.deny(true)
		for _, c := range clients {
			c.Close()
		}
		if left := len(o.flows) + len(o.byAddr) + len(o.held); left > 0 {
			t.Errorf("%d entries are left of closed connections", left)
		}
	})
}

// Holds interrupt the reads of a real socket at random points, and no byte may be lost or repeated.
func TestHoldsKeepAStreamWhole(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	socket, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	guarded := &guardedConn{Conn: socket, isStream: true, forget: func() {}}
	client := guarded.forUser()
	defer client.Close()

	sent := make([]byte, 20*maxWrite+1)
	rand.NewChaCha8([32]byte{}).Read(sent)

	var isDone atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		if server, err := l.Accept(); err == nil {
			io.Copy(server, server)
			server.Close()
		}
	})
	wg.Go(func() {
		client.Write(sent)
		client.(writeCloser).CloseWrite()
	})
	wg.Go(func() {
		for !isDone.Load() {
			for _, isHeld := range []bool{true, false} {
				guarded.setHeld(isHeld)
				time.Sleep(rand.N(100 * time.Microsecond))
			}
		}
	})

	got, err := io.ReadAll(client)
	isDone.Store(true)
	client.Close()
	wg.Wait()
	if err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d of %d bytes came back, or others: %v", len(got), len(sent), err)
	}
}
