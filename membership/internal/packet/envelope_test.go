package packet

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

func testKeys(t testing.TB, firsts ...byte) *Keyring {
	t.Helper()
	var keys [][]byte
	for _, b := range firsts {
		keys = append(keys, bytes.Repeat([]byte{b}, 32))
	}

	k, err := NewKeyring(keys)
	if err != nil {
		t.Fatal(err)
	}

	return k
}

// A packet can be decrypted only if it is unmodified, and only with the right cluster name and key.
func TestPacketEnvelope(t *testing.T) {
	plain := Envelope{"one", nil, false}
	a := Envelope{"one", testKeys(t, 'a'), false}
	b := Envelope{"one", testKeys(t, 'b'), false}
	ab := Envelope{"one", testKeys(t, 'b', 'a'), false}

	known, knownKey := Envelope{"one", nil, true}, Envelope{"one", testKeys(t, 'a'), true}
	other, otherKey := Envelope{"two", nil, false}, Envelope{"two", testKeys(t, 'a'), false}
	for _, c := range []struct {
		from, to Envelope
		want     DropReason
	}{
		{plain, plain, NotDropped},
		{a, a, NotDropped},
		{a, ab, NotDropped},
		{ab, b, NotDropped},
		{ab, a, BadKey},
		{a, b, BadKey},
		{plain, a, BadKey},
		{a, plain, BadKey},
		{plain, other, OtherCluster},
		{a, otherKey, OtherCluster},
		{plain, otherKey, OtherCluster},
		{known, known, NotDropped},
		{knownKey, knownKey, NotDropped},
		{known, knownKey, BadKey},
		{known, plain, NoIdentity},
		{a, knownKey, NoIdentity},
		{knownKey, plain, NoIdentity},
		{known, other, OtherCluster},
	} {
		p := c.from.SealPacket([]byte("hello"))
		if len(p) != 5+c.from.Overhead() {
			t.Errorf("overhead is %d, not %d", len(p)-5, c.from.Overhead())
		}
		got, f := c.to.OpenPacket(p)
		if f != c.want || f == NotDropped && string(got) != "hello" {
			t.Errorf("%+v to %+v: %q, %d, want %d", c.from, c.to, got, f, c.want)
		}
	}

	p := a.SealPacket([]byte("hello"))
	for i := range p {
		for bit := range 8 {
			q := slices.Clone(p)
			q[i] ^= 1 << bit
			if got, f := a.OpenPacket(q); f == NotDropped {
				t.Errorf("bit %d of byte %d flipped: opens as %q", bit, i, got)
			}
		}

		if _, f := a.OpenPacket(p[:i]); f == NotDropped {
			t.Errorf("cut at %d: opens", i)
		}
	}
}

func FuzzPacket(f *testing.F) {
	plain, sealed := Envelope{"one", nil, false}, Envelope{"one", testKeys(f, 'a'), false}
	f.Add(plain.SealPacket([]byte("hello")))
	f.Add(sealed.SealPacket([]byte("hello")))
	f.Add([]byte{magicPlain, 0, 255})

	f.Fuzz(func(t *testing.T, b []byte) {
		if got, fault := plain.OpenPacket(b); fault == NotDropped && !bytes.Equal(plain.SealPacket(got), b) {
			t.Errorf("%x opens as %x", b, got)
		}
		if got, fault := sealed.OpenPacket(b); fault == NotDropped {
			again, fault := sealed.OpenPacket(sealed.SealPacket(got))
			if fault != NotDropped || !bytes.Equal(got, again) {
				t.Errorf("%x opens as %x", b, got)
			}
		}
	})
}

func FuzzStreamHeader(f *testing.F) {
	e := Envelope{"one", nil, false}
	f.Add(e.Header(KindFetch))
	f.Add([]byte{magicSealed, 0, 3})
	f.Fuzz(func(t *testing.T, b []byte) {
		_, kind, err := e.ReadHeader(bytes.NewReader(b))
		if err == nil && !bytes.HasPrefix(b, e.Header(kind)) {
			t.Errorf("%x read as kind %d", b, kind)
		}
	})
}

// recorder is the in-memory remote end of a stream.
type recorder struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (r *recorder) Read(b []byte) (int, error)  { return r.in.Read(b) }
func (r *recorder) Write(b []byte) (int, error) { return r.out.Write(b) }

// A sealed stream delivers the written data, and detects modified, dropped, reordered, replayed and reflected frames.
func TestSealedStream(t *testing.T) {
	e := Envelope{"one", testKeys(t, 'a'), false}
	var w recorder
	dialer := e.SealStream(&w, KindGossip, true, func() {})

	var frames [][]byte
	var sent []byte
	for _, n := range []int{1, 100, maxFrame, 3*maxFrame + 7} {
		b := bytes.Repeat([]byte{byte(n)}, n)
		sent = append(sent, b...)
		before := w.out.Len()
		if k, err := dialer.Write(b); k != n || err != nil {
			t.Fatal(k, err)
		}
		frames = append(frames, slices.Clone(w.out.Bytes()[before:]))
	}

	read := func(e Envelope, kind byte, dialer bool, b []byte) (got []byte, refused bool, err error) {
		r := e.SealStream(&recorder{in: bytes.NewReader(b)}, kind, dialer, func() { refused = true })
		got, err = io.ReadAll(r)
		return got, refused, err
	}

	got, refused, err := read(e, KindGossip, false, w.out.Bytes())
	if !bytes.Equal(got, sent) || refused || err != nil {
		t.Fatalf("%d bytes, refused %v, %v", len(got), refused, err)
	}

	flipped := slices.Clone(frames[0])
	flipped[len(flipped)-1] ^= 1
	for what, b := range map[string][]byte{
		"changed":   flipped,
		"lost":      frames[1],
		"swapped":   slices.Concat(frames[1], frames[0]),
		"repeated":  slices.Concat(frames[0], frames[0]),
		"too long":  {0, 2, 0, 0},
		"too short": {0, 0, 0, 3, 1, 2, 3},
	} {
		got, refused, err := read(e, KindGossip, false, b)
		if !refused || !errors.Is(err, ErrRefused) || len(got) > 1 {
			t.Errorf("%s: %d bytes, refused %v, %v", what, len(got), refused, err)
		}
	}

	for what, x := range map[string]struct {
		e      Envelope
		kind   byte
		dialer bool
	}{
		"sent back":       {e, KindGossip, true},
		"another kind":    {e, KindFetch, false},
		"another cluster": {Envelope{"two", e.Keys, false}, KindGossip, false},
	} {
		if got, refused, _ := read(x.e, x.kind, x.dialer, w.out.Bytes()); !refused || len(got) > 0 {
			t.Errorf("%s: %d bytes, refused %v", what, len(got), refused)
		}
	}
}

// tapped records the data that is sent.
type tapped struct {
	net.Conn
	to *bytes.Buffer
}

func (c tapped) Write(b []byte) (int, error) {
	c.to.Write(b)
	return c.Conn.Write(b)
}

// A recorded request cannot be replayed.
func TestRequestCannotBeReplayed(t *testing.T) {
	e := Envelope{"one", testKeys(t, 'a'), false}
	ask := func(asked net.Conn) (got string, refused bool) {
		r := e.SealStream(asked, KindRequest, false, func() { refused = true })
		b := make([]byte, 8)
		n, _ := r.Read(b)
		return string(b[:n]), refused
	}

	here, there := net.Pipe()
	defer here.Close()
	defer there.Close()

	var sent bytes.Buffer
	ended := make(chan error, 1)
	go func() {
		_, err := e.SealStream(tapped{here, &sent}, KindRequest, true, func() {}).Write([]byte("pay"))
		ended <- err
	}()

	if got, refused := ask(there); got != "pay" || refused {
		t.Fatalf("%q, refused %v", got, refused)
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	if got, refused := ask(&recorder{in: &sent}); got != "" || !refused {
		t.Errorf("asked again: %q, refused %v", got, refused)
	}
}

func FuzzSealedStream(f *testing.F) {
	e := Envelope{Label: "one", Keys: testKeys(f, 'a')}
	var w recorder
	if _, err := e.SealStream(&w, KindGossip, true, func() {}).Write([]byte("hello")); err != nil {
		f.Fatal(err)
	}

	f.Add(w.out.Bytes())
	f.Add([]byte{255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := io.ReadAll(e.SealStream(&recorder{in: bytes.NewReader(b)}, KindGossip, false, func() {}))
		if len(got) > 0 && string(got) != "hello" {
			t.Errorf("%x reads as %q, %v", b, got, err)
		}
	})
}
