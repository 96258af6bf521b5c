package memnet_test

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

func Example() {
	n := memnet.New(memnet.Config{Seed: 1, DialTimeout: 50 * time.Millisecond})
	defer n.Close()
	a, b := n.Host("a"), n.Host("b")
	ctx := context.Background()

	l, err := b.Listen(ctx, "tcp", ":80")
	if err != nil {
		panic(err)
	}

	c, err := a.DialContext(ctx, "tcp", "b:80")
	if err != nil {
		panic(err)
	}

	s, err := l.Accept()
	if err != nil {
		panic(err)
	}

	n.Partition([]string{"a"}, []string{"b"})
	fmt.Fprint(c, "hello")
	c.Close()
	_, err = a.DialContext(ctx, "tcp", "b:80")
	fmt.Println(err)

	n.Heal()
	text, err := io.ReadAll(s)
	fmt.Printf("%s %v\n", text, err)
	// Output:
	// dial tcp 10.77.0.1:32769->10.77.0.2:80: connect: connection timed out
	// hello <nil>
}
