// Package threads tests short-lived clusters in real time and on real threads, where goroutines interleave as they
// never do in virtual time. Each cluster makes its first use of each feature while its members change.
//
// A race in a window of a few instructions is still too rare to be found. So testdata/overlay rewrites the store to
// call package pause before each statement, and the test pauses in one region of the code after the other. Pauses that
// are spread over all the code open no window often enough. .ci/nightly parts threads runs it that way.
package threads
