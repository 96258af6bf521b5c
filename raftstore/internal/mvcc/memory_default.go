//go:build !race && !arenaguard

package mvcc

func defaultMemory() memory { return mapped.withSpare() }
