package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"time"
)

var idle = make(chan net.Conn, 8)

// query returns the first column of the last row. The statement must be safe to repeat.
func query(sql string) (string, error) {
	for {
		var c net.Conn
		var err error
		wasIdle := true
		select {
		case c = <-idle:
		default:
			wasIdle = false
			c, err = logIn()
			if err != nil {
				return "", err
			}
		}

		value, err := exchange(c, "Q", sql+"\x00")
		if err != nil {
			c.Close()
			if wasIdle {
				continue
			}
			return "", err
		}

		select {
		case idle <- c:
		default:
			c.Close()
		}

		return value, nil
	}
}

func logIn() (net.Conn, error) {
	c, err := net.DialTimeout("tcp", "db-0.db:5432", 20*time.Second)
	if err != nil {
		return nil, err
	}
	if _, err = exchange(c, "", "\x00\x03\x00\x00user\x00postgres\x00\x00"); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func send(c net.Conn, kind, body string) error {
	_, err := c.Write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(len(body)+4)), body...))
	return err
}

// exchange sends a message of PostgreSQL's protocol, and reads until the server is ready for the next.
func exchange(c net.Conn, kind, body string) (value string, err error) {
	c.SetDeadline(time.Now().Add(20 * time.Second))
	for err = send(c, kind, body); err == nil; {
		var head [5]byte
		if _, err := io.ReadFull(c, head[:]); err != nil {
			return "", err
		}

		message := make([]byte, binary.BigEndian.Uint32(head[1:])-4)
		if _, err := io.ReadFull(c, message); err != nil {
			return "", err
		}

		switch head[0] {
		case 'R':
			if binary.BigEndian.Uint32(message) == 3 {
				err = send(c, "p", os.Getenv("PGPASSWORD")+"\x00")
			}
		case 'D':
			value = string(message[6:])
		case 'E':
			return "", fmt.Errorf("PostgreSQL says %q", message)
		case 'Z':
			return value, nil
		}
	}

	return "", err
}
