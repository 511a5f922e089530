// Reads and subscribes in both orders, resumes at a cursor, and fails over to another region.
//
// This is the code of docs/develop/reading-and-subscribing.md.
// It needs a new `anabranch dev --regions 3`, and the variables that this command prints.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"

	"anabranch.example/anabranch"
)

func main() {
	ctx := context.Background()
	client, err := anabranch.New(anabranch.Config{
		Region:    "eu",
		Endpoints: []string{os.Getenv("EU")},
		Fallbacks: []anabranch.Region{{Name: "us", Endpoints: []string{os.Getenv("US")}}},
	})
	check(err) // ends the program after an error
	defer client.Close()
	_, err = client.Append(ctx, []anabranch.NewEvent{
		{Stream: "parcel-1", Type: "Sent"}, {Stream: "parcel-1", Type: "Delivered"}, {Stream: "parcel-2", Type: "Sent"},
	}, nil)
	check(err)
	readAStreamOrACategory(ctx, client)
	other := readYourOwnWrites(ctx, client)
	defer other.Close()
	resumeAtACursor(ctx, client)
	subscribeInGlobalOrder(ctx, other)
	subscribeDuringAPartition(ctx, client)
	failOver(ctx, client, other)
}

func readAStreamOrACategory(ctx context.Context, client *anabranch.Client) {
	for each, err := range client.Read(ctx, anabranch.Stream("parcel-1"), nil) {
		check(err)
		fmt.Println(each.Revision, each.Type)
	}
	for each, err := range client.Read(ctx, anabranch.Stream("parcel-1"), &anabranch.ReadOptions{Backwards: true, Limit: 1}) {
		check(err)
		fmt.Println("last:", each.Type)
	}
	for each, err := range client.Read(ctx, anabranch.Category("parcel"), &anabranch.ReadOptions{Types: []string{"Sent"}}) {
		check(err)
		fmt.Println("sent:", each.Stream)
	}
}

func readYourOwnWrites(ctx context.Context, client *anabranch.Client) *anabranch.Client {
	token, err := client.SessionToken(ctx)
	check(err)
	other, err := anabranch.New(anabranch.Config{Endpoints: []string{os.Getenv("US")}}) // a server in another region
	check(err)
	for each, err := range other.WithSession(token).Read(ctx, anabranch.Stream("parcel-2"), nil) {
		check(err)
		fmt.Println("us has", each.Stream)
	}
	return other
}

func resumeAtACursor(ctx context.Context, client *anabranch.Client) {
	track := func(client *anabranch.Client, cursor []byte) []byte {
		for batch, err := range client.Follow(ctx, anabranch.Category("parcel"), &anabranch.FollowOptions{After: cursor}) {
			check(err)
			for _, each := range batch.Events {
				fmt.Println("tracked", each.Stream, each.Type)
			}
			cursor = batch.Cursor
			if batch.CaughtUp {
				break // without this, the loop waits for new events
			}
		}
		return cursor
	}
	check(client.Save(ctx, "tracker", track(client, nil)))
	_, err := client.Append(ctx, []anabranch.NewEvent{{Stream: "parcel-2", Type: "Delivered"}}, nil)
	check(err)
	fmt.Println("resuming in us")
	us, err := client.InRegion("us")
	check(err)
	saved, err := client.Savepoint(ctx, "tracker")
	check(err)
	track(us, saved)
}

func subscribeInGlobalOrder(ctx context.Context, other *anabranch.Client) {
	for batch, err := range other.Follow(ctx, anabranch.Stream("parcel-1"), &anabranch.FollowOptions{GlobalOrder: true}) {
		check(err)
		if len(batch.Events) > 0 {
			fmt.Println("first in every region:", batch.Events[0].Type)
			break
		}
	}
}

func subscribeDuringAPartition(ctx context.Context, client *anabranch.Client) {
	cli("dev", "cut", "asia")
	_, err := client.Append(ctx, []anabranch.NewEvent{{Stream: "parcel-3", Type: "Sent"}}, nil)
	check(err)
	for batch, err := range client.Follow(ctx, anabranch.Stream("parcel-3"), &anabranch.FollowOptions{GlobalOrder: true}) {
		check(err)
		if slices.Equal(batch.BlockedBy, []string{"asia"}) {
			fmt.Println("the global order waits for asia")
			break
		}
	}
	cli("dev", "heal")
	cli("verify", "--wait", "60")
}

func failOver(ctx context.Context, client, other *anabranch.Client) {
	isFirst := true
	for batch, err := range client.Follow(ctx, anabranch.Stream("parcel-4"), nil) {
		check(err)
		if isFirst {
			isFirst = false
			fmt.Println("subscribed in", batch.Region)
			cli("dev", "kill", "eu")
			_, err := other.Append(ctx, []anabranch.NewEvent{{Stream: "parcel-4", Type: "Sent"}}, nil)
			check(err)
		} else if len(batch.Events) > 0 {
			fmt.Println("got", batch.Events[0].Stream, "from", batch.Region)
			break
		}
	}
	cli("dev", "start", "eu")
}

// cli runs a command of `anabranch`, and hides its output.
func cli(words ...string) {
	command := exec.Command("anabranch", words...)
	command.Stderr = os.Stderr
	check(command.Run())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
