// Package holder keeps listening sockets open while their program restarts. The kernel queues the connections that
// arrive meanwhile, and the next program accepts them.
//
// Each socket has a holder: a /bin/sh that has inherited the socket and never uses it. A record in a directory names
// the holder, and the next program copies the socket out of the holder. A holder ends by itself when its program has
// been away for too long, or when the program is away and the record is gone.
package holder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	socketPrefix = "tcp-"
	keyName      = "key"

	// KeySize is the length of a Set's key.
	KeySize = 32

	// pollInterval is how often a holder looks for its record.
	pollInterval = 200 * time.Millisecond
)

// Config configures a Set.
type Config struct {
	// Dir has the records. Only one Set at a time may use Dir.
	Dir string
	// Limit is how long a holder survives its program. With 0 the Set takes sockets over, but starts no holder.
	Limit time.Duration
	// Network binds the sockets that no holder has.
	Network clusterparts.Network
	Logger  *slog.Logger
}

// Set is the holders of one program. A Set is safe for concurrent use.
type Set struct {
	cfg   Config
	began time.Time

	mu        sync.Mutex          // held across starting and ending holders, so that the records match them
	lifelines map[string]*os.File // of this program's holders, by the name of the record
	key       []byte
	isKeeping bool
}

// New returns a Set, and touches nothing.
func New(cfg Config) *Set {
	return &Set{cfg: cfg, began: time.Now(), lifelines: map[string]*os.File{}}
}

// recordName is the same for all ways to write an address.
func recordName(addr string) string {
	host, port, _ := net.SplitHostPort(addr)
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
		if ip.Unmap().IsUnspecified() {
			host = ""
		}
	}

	return socketPrefix + url.PathEscape(host) + ":" + port
}

func (s *Set) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

// listUnclaimed returns the records that an earlier program has left. It needs mu.
func (s *Set) listUnclaimed() (names []string) {
	entries, _ := os.ReadDir(s.cfg.Dir) // it is missing until the first holder starts
	for _, entry := range entries {
		if s.lifelines[entry.Name()] == nil {
			names = append(names, entry.Name())
		}
	}

	return names
}

// HasInherited reports whether a holder of an earlier program still has a socket.
func (s *Set) HasInherited() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.ContainsFunc(s.listUnclaimed(), func(name string) bool {
		return strings.HasPrefix(name, socketPrefix) && readRecord(s.path(name)).isAlive()
	})
}

// Check returns the error that Listen would return, and disturbs no connection that waits at addr. The address stays
// bound until release is called.
func (s *Set) Check(ctx context.Context, addr string) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if readRecord(s.path(recordName(addr))).isAlive() {
		return func() {}, nil
	}

	socket, err := s.bind(ctx, addr)
	if err != nil {
		return nil, err
	}

	return func() { socket.Close() }, nil
}

// Listen takes the socket for a TCP address from an earlier program's holder, or else binds the address. Closing the
// listener also ends its holder, unless Keep has been called. A socket that cannot be held is logged, and still serves.
func (s *Set) Listen(ctx context.Context, addr string) (net.Listener, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	socket := s.inheritSocket(recordName(addr))
	if socket == nil {
		var err error
		socket, err = s.bind(ctx, addr)
		if err != nil {
			return nil, err
		}
	}

	raw, isReal := socket.(syscall.Conn)
	if !isReal {
		return socket, nil
	}

	name := recordName(socket.Addr().String())
	if err := s.hold(name, raw); err != nil {
		s.cfg.Logger.Warn("the port will be closed while the program restarts", "addr", addr, "error", err)
	}

	return &listener{Listener: socket, endHolder: sync.OnceFunc(func() { s.releaseUnlessKeeping(name) })}, nil
}

// inheritSocket returns nil if there is no socket to take. It needs mu.
func (s *Set) inheritSocket(name string) net.Listener {
	file := s.inherit(name)
	if file == nil {
		return nil
	}
	defer file.Close()

	socket, err := net.FileListener(file)
	if err != nil {
		s.cfg.Logger.Warn("a held socket cannot be used", "record", s.path(name), "error", err)
		return nil
	}

	return socket
}

// inherit returns nil if no holder of an earlier program has the file. It needs mu.
func (s *Set) inherit(name string) *os.File {
	earlier := readRecord(s.path(name))
	if s.lifelines[name] != nil || !earlier.isAlive() {
		return nil
	}

	file, err := earlier.copyFile()
	if err != nil {
		s.cfg.Logger.Warn("a held file cannot be taken over", "record", s.path(name), "error", err)
		return nil
	}

	return file
}

// bind first ends the holders that are in the way, as that of ":80" is for "10.0.0.1:80". It needs mu.
func (s *Set) bind(ctx context.Context, addr string) (net.Listener, error) {
	socket, err := s.cfg.Network.Listen(ctx, "tcp", addr)
	if !platform.IsAddrInUse(err) {
		return socket, err
	}

	_, port, _ := net.SplitHostPort(addr)
	for _, name := range s.listUnclaimed() {
		if strings.HasSuffix(name, ":"+port) {
			s.release(name)
		}
	}

	// A holder whose directory has just been removed needs a moment to notice.
	for {
		socket, err = s.cfg.Network.Listen(ctx, "tcp", addr)
		mayBeHolder := platform.IsAddrInUse(err) && s.cfg.Limit > 0 && time.Since(s.began) < 5*pollInterval
		if !mayBeHolder || !retry.Sleep(ctx, pollInterval/4) {
			return socket, err
		}
	}
}

// hold starts a holder for a file, in place of an earlier program's. It needs mu.
func (s *Set) hold(name string, file syscall.Conn) error {
	path := s.path(name)
	earlier := readRecord(path)
	defer earlier.end()

	if s.cfg.Limit == 0 {
		return removeRecord(path)
	}

	lifeline, err := startHolder(file, path, s.cfg.Limit)
	if err != nil {
		return err
	}

	s.lifelines[name] = lifeline
	return nil
}

// release ends the holder of a record. It needs mu.
func (s *Set) release(name string) {
	readRecord(s.path(name)).end()
	if err := removeRecord(s.path(name)); err != nil {
		s.cfg.Logger.Warn("the record of a holder stays", "error", err)
	}

	if lifeline := s.lifelines[name]; lifeline != nil {
		lifeline.Close()
		delete(s.lifelines, name)
	}
}

func (s *Set) releaseUnlessKeeping(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.isKeeping {
		s.release(name)
	}
}

// ReleaseUnclaimed frees what an earlier program has left, and this program has not asked for.
func (s *Set) ReleaseUnclaimed() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, name := range s.listUnclaimed() {
		s.release(name)
	}
}

// Key returns KeySize random bytes that survive a restart as the sockets do, and that are never in a file of a disk.
// Key returns nil if the key cannot be held.
func (s *Set) Key() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.key != nil || s.cfg.Limit == 0 {
		return s.key
	}

	key := make([]byte, KeySize)
	rand.Read(key)
	if file := s.inherit(keyName); file != nil {
		_, _ = file.ReadAt(key, 0) // otherwise the key is a new one
		file.Close()
	}

	if err := s.holdKey(key); err != nil {
		s.cfg.Logger.Warn("the key of the saved Secrets cannot be held across a restart", "error", err)
		return nil
	}

	s.key = key
	return key
}

// holdKey needs mu.
func (s *Set) holdKey(key []byte) error {
	file, err := createMemoryFile()
	if err != nil {
		return err
	}
	defer file.Close()

	if _, err := file.Write(key); err != nil {
		return fmt.Errorf("writing the key: %w", err)
	}

	return s.hold(keyName, file)
}

// ForgetKey ends the holder of the key. The next Key is another.
func (s *Set) ForgetKey() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.key = nil
	s.release(keyName)
}

// Keep lets the holders survive the closing of their listeners, from now on.
func (s *Set) Keep() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isKeeping = true
}

// Close has the same effect on the holders as the end of the program: Config.Limit begins.
func (s *Set) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isKeeping = true
	for _, lifeline := range s.lifelines {
		lifeline.Close()
	}
}

// ReleaseAll ends all holders of a directory that no open Set uses, and removes the directory.
func ReleaseAll(dir string) error {
	entries, _ := os.ReadDir(dir) // RemoveAll reports what matters
	for _, entry := range entries {
		readRecord(filepath.Join(dir, entry.Name())).end()
	}

	return os.RemoveAll(dir)
}

func removeRecord(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

type listener struct {
	net.Listener
	endHolder func()
}

func (l *listener) Close() error {
	l.endHolder()
	return l.Listener.Close()
}
