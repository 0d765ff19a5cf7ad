// The Qpid JMS benchmark client; see protocol.py. It also reports `jit`, the seconds spent compiling during a run.

import com.sun.management.OperatingSystemMXBean;
import jakarta.jms.CompletionListener;
import jakarta.jms.Connection;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.TextMessage;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.util.Arrays;
import java.util.Locale;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.qpid.jms.JmsConnectionFactory;

public final class JmsBench {
    private static final int SMALL = 100;
    private static final int BATCH = 10;
    private static final long TIMEOUT = 30_000;
    private static final OperatingSystemMXBean SYSTEM =
        (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();

    private final String url;
    private long wall;
    private long cpu;
    private long jit;
    private long lapStart;
    private double[] latencies;
    private int laps;
    private String text;

    private JmsBench(String url) {
        this.url = url;
    }

    public static void main(String[] arguments) throws Exception {
        JmsBench bench = new JmsBench(arguments[0]);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            String[] words = line.split(" ");
            bench.text = "x".repeat(Integer.parseInt(words[3]));
            try (Connection connection = new JmsConnectionFactory(bench.url).createConnection()) {
                connection.start();
                bench.run(words[0], connection, Integer.parseInt(words[1]), words[2]);
            }
            System.out.printf(
                Locale.ROOT, "{\"seconds\": %.6f, \"cpu\": %.6f, \"jit\": %.3f, \"latencies\": %s}%n",
                bench.wall / 1e9, bench.cpu / 1e9, bench.jit / 1e3,
                Arrays.toString(Arrays.copyOf(bench.latencies, bench.laps)));
            System.out.flush();
        }
    }

    private void run(String method, Connection connection, int count, String queue) throws Exception {
        latencies = new double[count];
        laps = 0;
        switch (method) {
            case "async_send": asyncSend(connection, count, queue); break;
            case "completion_send": completionSend(connection, count, queue); break;
            case "receive": receive(connection, count, queue); break;
            case "sync_send": syncSend(connection, count, queue); break;
            case "transacted_single": transacted(connection, count, queue, 1); break;
            case "transacted": transacted(connection, count, queue, BATCH); break;
            case "transacted_retry": transactedRetry(connection, count, queue); break;
            case "request_reply": requestReply(connection, count, queue); break;
            default: throw new IllegalArgumentException(method);
        }
    }

    private void start() {
        cpu = -SYSTEM.getProcessCpuTime();
        jit = -ManagementFactory.getCompilationMXBean().getTotalCompilationTime();
        lapStart = System.nanoTime();
        wall = -lapStart;
    }

    private void lap() {
        long now = System.nanoTime();
        latencies[laps++] = (now - lapStart) / 1e9;
        lapStart = now;
    }

    private void stop() {
        wall += System.nanoTime();
        cpu += SYSTEM.getProcessCpuTime();
        jit += ManagementFactory.getCompilationMXBean().getTotalCompilationTime();
    }

    // Non-persistent sends do not wait; the last one does, and its outcome follows all others.
    private void asyncSend(Connection connection, int count, String queue) throws JMSException {
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        MessageProducer producer = session.createProducer(session.createQueue(queue));
        producer.setDeliveryMode(DeliveryMode.NON_PERSISTENT);
        start();
        for (int i = 1; i < count; i++) {
            producer.send(createMessage(session));
        }
        producer.setDeliveryMode(DeliveryMode.PERSISTENT);
        producer.send(createMessage(session));
        stop();
    }

    private void completionSend(Connection connection, int count, String queue) throws Exception {
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        MessageProducer producer = session.createProducer(session.createQueue(queue));
        CountDownLatch done = new CountDownLatch(count);
        CompletionListener completed = new CompletionListener() {
            @Override public void onCompletion(Message message) {
                done.countDown();
            }

            @Override public void onException(Message message, Exception error) {
                throw new IllegalStateException(error);
            }
        };
        start();
        for (int i = 0; i < count; i++) {
            producer.send(createMessage(session), completed);
        }
        if (!done.await(TIMEOUT, TimeUnit.MILLISECONDS)) {
            throw new IllegalStateException(done.getCount() + " outcomes missing");
        }
        stop();
    }

    private void receive(Connection connection, int count, String queue) throws JMSException {
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        start();
        MessageConsumer consumer = session.createConsumer(session.createQueue(queue));
        for (int i = 0; i < count; i++) {
            receiveAndCheck(consumer);
        }
        consumer.close();
        stop();
    }

    private void syncSend(Connection connection, int count, String queue) throws JMSException {
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        MessageProducer producer = session.createProducer(session.createQueue(queue));
        start();
        for (int i = 0; i < count; i++) {
            producer.send(createMessage(session));
            lap();
        }
        stop();
    }

    private void transacted(Connection connection, int count, String queue, int batch) throws JMSException {
        Session session = connection.createSession(true, Session.SESSION_TRANSACTED);
        MessageProducer producer = session.createProducer(session.createQueue(queue + ".out"));
        MessageConsumer consumer = session.createConsumer(session.createQueue(queue));
        start();
        for (int i = 0; i < count; i++) {
            for (int j = 0; j < batch; j++) {
                receiveAndCheck(consumer);
                producer.send(createMessage(session));
            }
            session.commit();
            lap();
        }
        stop();
    }

    private void transactedRetry(Connection connection, int count, String queue) throws JMSException {
        Session session = connection.createSession(true, Session.SESSION_TRANSACTED);
        MessageProducer producer = session.createProducer(session.createQueue(queue));
        MessageConsumer consumer = session.createConsumer(session.createQueue(queue));
        start();
        for (int i = 0; i < count; i++) {
            receiveAndCheck(consumer);
            session.rollback();
            receiveAndCheck(consumer);
            producer.send(createMessage(session));
            session.commit();
            lap();
        }
        stop();
    }

    private void requestReply(Connection connection, int count, String queue) throws JMSException {
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        MessageProducer producer = session.createProducer(session.createQueue(queue));
        TemporaryQueue replies = session.createTemporaryQueue();
        MessageConsumer consumer = session.createConsumer(replies);
        start();
        for (int i = 0; i < count; i++) {
            TextMessage request = createMessage(session);
            request.setJMSReplyTo(replies);
            producer.send(request);
            receiveAndCheck(consumer);
            lap();
        }
        stop();
    }

    private TextMessage createMessage(Session session) throws JMSException {
        TextMessage message = session.createTextMessage(text);
        if (text.length() > SMALL) {
            message.setStringProperty("region", "north");
            message.setStringProperty("colour", "red");
            message.setIntProperty("count", 5);
            message.setDoubleProperty("weight", 11.5);
            message.setBooleanProperty("fragile", true);
        }
        return message;
    }

    private void receiveAndCheck(MessageConsumer consumer) throws JMSException {
        TextMessage message = (TextMessage) consumer.receive(TIMEOUT);
        if (message == null || !text.equals(message.getText())
                || (text.length() > SMALL && message.getLongProperty("count") != 5)) {
            throw new IllegalStateException("received " + message);
        }
    }
}
