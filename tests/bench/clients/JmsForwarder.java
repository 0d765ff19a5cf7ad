// The Qpid JMS counterpart of forwarders.py. It stays alive between jobs, so that its code stays compiled.
// Each input line is: URL SOURCE TARGET TOTAL FIRST LAST BATCH.

import jakarta.jms.BytesMessage;
import jakarta.jms.Connection;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.qpid.jms.JmsConnectionFactory;

public final class JmsForwarder {
    public static void main(String[] arguments) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            String[] words = line.split(" ");
            int total = Integer.parseInt(words[3]);
            int first = Integer.parseInt(words[4]);
            int last = Integer.parseInt(words[5]);
            int batch = Integer.parseInt(words[6]);
            try (Connection connection = new JmsConnectionFactory(words[0]).createConnection()) {
                connection.start();
                Session session = connection.createSession(Session.SESSION_TRANSACTED);
                MessageConsumer consumer = session.createConsumer(session.createQueue(words[1]));
                MessageProducer producer = session.createProducer(session.createQueue(words[2]));
                for (int number = 0; number < total; number++) {
                    byte[] content = consumer.receive().getBody(byte[].class);
                    if (number == first || number == last) {
                        System.out.println(System.nanoTime() / 1e9);
                    }
                    BytesMessage output = session.createBytesMessage();
                    output.writeBytes(content);
                    producer.send(output);
                    if ((number + 1) % batch == 0 || number + 1 == total) {
                        session.commit();
                    }
                }
            }
        }
    }
}
