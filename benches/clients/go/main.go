// Measures concurrent appends of the Go client, and prints the events per second.
//
//	bench ENDPOINT SECONDS
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"anabranch.example/anabranch"
)

const (
	atOnce = 64
	warmUp = time.Second
)

// data has 256 bytes as JSON.
var data = struct {
	Item  string `json:"item"`
	Count int    `json:"count"`
	Note  string `json:"note"`
}{"tea", 3, strings.Repeat("x", 222)}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: bench ENDPOINT SECONDS")
	}
	length, err := time.ParseDuration(os.Args[2] + "s")
	if err != nil || length <= 0 {
		log.Fatalf("%s is not a positive number of seconds", os.Args[2])
	}
	client, err := anabranch.New(anabranch.Config{Endpoints: []string{os.Args[1]}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	category := "bench" + rand.Text()[:8]
	rate(client, category, warmUp)
	fmt.Printf("%.0f\n", rate(client, category, length))
}

// rate returns the events per second. Each goroutine appends single events to its own stream.
func rate(client *anabranch.Client, category string, length time.Duration) float64 {
	var appended atomic.Int64
	var writers sync.WaitGroup
	start := time.Now()
	for nth := range atOnce {
		events := []anabranch.NewEvent{{Stream: fmt.Sprintf("%s-%d", category, nth), Type: "Added", Data: data}}
		writers.Go(func() {
			for time.Since(start) < length {
				if _, err := client.Append(context.Background(), events, nil); err != nil {
					log.Fatal(err)
				}
				appended.Add(1)
			}
		})
	}
	writers.Wait()
	return float64(appended.Load()) / time.Since(start).Seconds()
}
