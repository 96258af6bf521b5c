// Package netpoll lets a goroutine that is always busy yield to goroutines that wait for the network. [runtime.Gosched]
// is not enough: the runtime polls the network only when it has nothing else to run, or after 10 ms.
package netpoll
