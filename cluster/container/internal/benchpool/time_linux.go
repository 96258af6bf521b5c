package main

import (
	"fmt"
	"log"
	"os/exec"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
)

// printTimes runs a program several times, and prints the milliseconds until each run has closed its output. The
// program must print its last argument.
func printTimes(count int, args []string) {
	for range count {
		began := time.Now()
		go cgroup.ExpectMove() // as the keeper does, or the bare runtime would be the slower one

		output, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil || string(output) != args[len(args)-1]+"\n" {
			log.Fatalf("%s has printed %q, with the error %v", args[0], output, err)
		}

		fmt.Println(time.Since(began).Seconds() * 1000)
	}
}
