module github.com/clusterparts/clusterparts/bench/contender

go 1.27.0
