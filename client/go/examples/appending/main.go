// Appends each event exactly once, despite other writers, restarts and partitions.
//
// This is the code of docs/develop/appending.md.
// It needs a new `anabranch dev --regions 3`, and the variables that this command prints.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"time"

	"anabranch.example/anabranch"
)

func main() {
	ctx := context.Background()
	client, err := anabranch.New(anabranch.Config{Endpoints: []string{os.Getenv("EU")}})
	check(err) // ends the program after an error
	defer client.Close()
	appendABatch(ctx, client)
	expectARevision(ctx, client)
	readDecideAppend(ctx, client)
	repeatAfterARestart(ctx, client)
	waitForMoreRegions(ctx, client)
	retryAnUnknownOutcome(ctx, client)
	appendDuringAPartition(ctx, client)
}

func appendABatch(ctx context.Context, client *anabranch.Client) {
	total := map[string]int{"total": 30}
	appended, err := client.Append(ctx, []anabranch.NewEvent{
		{Stream: "order-7", Type: "Placed", Data: total},
		{Stream: "order-7", Type: "Confirmed"},
		{Stream: "invoice-7", Type: "Issued", Data: total},
	}, nil)
	check(err)
	fmt.Println("order-7 is at revision", appended.Revisions["order-7"])
}

func expectARevision(ctx context.Context, client *anabranch.Client) {
	cli("homes", "declare", "order", "eu", "--wait")
	cancelled := []anabranch.NewEvent{{Stream: "order-7", Type: "Cancelled"}}
	expect := map[string]anabranch.Expected{"order-7": anabranch.Revision(0)}
	_, err := client.Append(ctx, cancelled, &anabranch.AppendOptions{Expect: expect})
	if errors.Is(err, anabranch.ErrConflict) {
		fmt.Println("order-7 has changed, and nothing was written")
	} else {
		check(err)
	}
}

func readDecideAppend(ctx context.Context, client *anabranch.Client) {
	ship := func(history []anabranch.Event) ([]anabranch.NewEvent, error) {
		if slices.ContainsFunc(history, func(each anabranch.Event) bool { return each.Type == "Shipped" }) {
			return nil, nil
		}
		return []anabranch.NewEvent{{Stream: "order-7", Type: "Shipped"}}, nil
	}
	for range 2 {
		shipped, err := client.Update(ctx, anabranch.Stream("order-7"), ship, nil)
		check(err)
		if shipped != nil {
			fmt.Println("shipped")
		} else {
			fmt.Println("nothing to do")
		}
	}
}

func repeatAfterARestart(ctx context.Context, client *anabranch.Client) {
	var outbox []anabranch.NewEvent
	for row := range byte(3) {
		// Each id is stored with its row. A UUID fits.
		outbox = append(outbox, anabranch.NewEvent{Stream: "outbox-7", Type: "Sent", ID: [16]byte{15: row + 1}})
	}
	// Before the crash, and after the restart.
	for _, rows := range [][]anabranch.NewEvent{outbox[:2], outbox} {
		_, err := client.Append(ctx, rows, nil)
		check(err)
	}
	stored, _, err := client.ReadWithCursor(ctx, anabranch.Stream("outbox-7"), nil)
	check(err)
	fmt.Println("rows:", len(stored))
}

func waitForMoreRegions(ctx context.Context, client *anabranch.Client) {
	refund := []anabranch.NewEvent{{Stream: "order-7", Type: "Refunded"}}
	_, err := client.Append(ctx, refund, &anabranch.AppendOptions{Regions: 2, RegionsWithin: 5 * time.Second})
	check(err)
	fmt.Println("the refund survives the loss of a region")
}

func retryAnUnknownOutcome(ctx context.Context, client *anabranch.Client) {
	receipt := []anabranch.NewEvent{{Stream: "receipt-7", Type: "Sent"}}
	hurried, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	_, err := client.Append(hurried, receipt, nil)
	if errors.Is(err, anabranch.ErrUnavailable) {
		_, err = client.Append(ctx, receipt, nil) // nothing was written
	} else if unknown, ok := errors.AsType[*anabranch.UnknownError](err); ok && unknown.Key != nil {
		_, err = client.Retry(ctx, unknown.Key)
	}
	check(err)
	receipts, _, err := client.ReadWithCursor(ctx, anabranch.Stream("receipt-7"), nil)
	check(err)
	fmt.Println("receipts:", len(receipts))
}

func appendDuringAPartition(ctx context.Context, client *anabranch.Client) {
	asia, err := anabranch.New(anabranch.Config{Endpoints: []string{os.Getenv("ASIA")}})
	check(err)
	defer asia.Close()
	cli("conflicts", "policy", "coupon", "keep-all")
	cli("dev", "cut", "asia")
	redeemed := []anabranch.NewEvent{{Stream: "coupon-7", Type: "Redeemed"}}
	isNew := map[string]anabranch.Expected{"coupon-7": anabranch.NoStream()}
	_, err = client.Append(ctx, redeemed, &anabranch.AppendOptions{Expect: isNew})
	check(err)
	_, err = asia.Append(ctx, redeemed, &anabranch.AppendOptions{Expect: isNew, Regions: 2, RegionsWithin: time.Second / 2})
	if short, ok := errors.AsType[*anabranch.RegionsShortError](err); ok {
		fmt.Println("written, in", short.Appended.Regions, "region so far")
	} else {
		check(err)
	}
	cli("dev", "heal")
	cli("verify", "--wait", "60")
	for each, err := range client.Read(ctx, anabranch.Stream("coupon-7"), nil) {
		check(err)
		fmt.Println(each.Type, "in", each.Dot.Origin.Region)
	}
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
