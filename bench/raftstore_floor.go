package main

import (
	"bytes"
	"errors"
	"io"
	"net"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

const (
	floorWrites = 3000
	floorBytes  = 300 // a put's key and value, and a header
)

// measureFloor returns the mean time, in microseconds, of the least that a replicated write needs: a message over
// loopback TCP, which the receiver syncs into a preallocated file before it answers. Several writers run at once.
func measureFloor(writers int) (float64, error) {
	micros, errs := make([]float64, writers), make([]error, writers)
	var wg sync.WaitGroup
	for i := range writers {
		wg.Go(func() { micros[i], errs[i] = timeSyncedRoundTrips() })
	}

	wg.Wait()
	return sum(micros) / float64(writers), prefixError("the floor", errors.Join(errs...))
}

func timeSyncedRoundTrips() (micros float64, _ error) {
	dir, err := scratchDir()
	if err != nil {
		return 0, err
	}
	file, err := wal.OS().Create(filepath.Join(dir, "log"))
	if err != nil {
		return 0, err
	}
	defer file.Close() //nolint:errcheck // each write was synced

	if err := file.WriteSync(make([]byte, floorWrites*floorBytes), 0); err != nil {
		return 0, err
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer listener.Close() //nolint:errcheck // nothing is lost

	served := make(chan error, 1)
	go func() { served <- syncAndAnswer(listener, file) }()
	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		return 0, err
	}

	message := bytes.Repeat([]byte{1}, floorBytes)
	began := time.Now()
	for i := 0; i < floorWrites && err == nil; i++ {
		_, err = conn.Write(message)
		if err == nil {
			_, err = conn.Read(message[:1])
		}
	}

	return float64(time.Since(began).Microseconds()) / floorWrites, errors.Join(err, conn.Close(), <-served)
}

func syncAndAnswer(listener net.Listener, file wal.File) error {
	conn, err := listener.Accept()
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the sender reports a lost answer

	message := make([]byte, floorBytes)
	for i := range int64(floorWrites) {
		if _, err := io.ReadFull(conn, message); err != nil {
			return err
		}
		if err := file.WriteSync(message, i*floorBytes); err != nil {
			return err
		}
		if _, err := conn.Write(message[:1]); err != nil {
			return err
		}
	}

	return nil
}
