package anabranch.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import anabranch.client.Session.Tokens;
import anabranch.v1.Dot;
import anabranch.v1.Origin;
import com.google.protobuf.ByteString;
import java.util.List;
import org.junit.jupiter.api.Test;

class SessionTest {
    private final Session session = new Session(ByteString.copyFromUtf8("start"));

    @Test
    void keepsOnlyTheLastAppendOfEachOrigin() {
        Tokens sent = tokens();
        append("eu2", sent, "eu", 2);
        append("eu1", sent, "eu", 1);
        append("us9", sent, "us", 9);
        append("eu3", sent, "eu", 3);
        assertEquals(List.of("us9", "eu3"), held());
    }

    @Test
    void keepsAnEarlierAppendWhoseRequestKnewMore() {
        Tokens before = tokens();
        session.add(ByteString.copyFromUtf8("read"), before);
        append("knows", tokens(), "eu", 1);
        append("later", before, "eu", 2);
        assertEquals(List.of("knows", "later"), held());
    }

    @Test
    void dividesManyTokensAmongRequests() {
        Tokens sent = tokens();
        for (int each = 0; each < 20; each++) {
            session.add(ByteString.copyFromUtf8("read" + each), sent);
        }
        assertEquals(List.of(16, 4), session.parts().stream().map(part -> part.all().size()).toList());
    }

    private void append(String token, Tokens sent, String region, long seq) {
        Dot first = Dot.newBuilder().setOrigin(Origin.newBuilder().setRegion(region)).setSeq(seq).build();
        session.addAppend(ByteString.copyFromUtf8(token), sent, first);
    }

    private Tokens tokens() {
        return session.parts().get(0);
    }

    private List<String> held() {
        return tokens().all().stream().map(ByteString::toStringUtf8).toList();
    }
}
