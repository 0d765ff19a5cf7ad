import javax.jms.Message;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/**
 * Artemis's core client. Arguments: tcp:// URL, then one of
 *   subscribe TOPIC NAME   creates a shared durable subscription and publishes one message
 *   reply QUEUE            answers one request twice: by its message ID, then by its correlation ID
 *   send QUEUE             sends one message, whose property "test" is the queue's name
 *   compress FROM TO       sends compressed text to FROM, and fails unless the same text arrives on TO
 */
public class CorePeer {
    public static void main(String[] arguments) throws Exception {
        try (var context = new ActiveMQConnectionFactory(arguments[0] + "?compressLargeMessage=true").createContext()) {
            if (arguments[1].equals("subscribe")) {
                var topic = context.createTopic(arguments[2]);
                context.createSharedDurableConsumer(topic, arguments[3]).close();
                context.createProducer().send(topic, "waiting");
            } else if (arguments[1].equals("send")) {
                context.createProducer().setProperty("test", arguments[2]).send(context.createQueue(arguments[2]), "order");
            } else if (arguments[1].equals("compress")) {
                String text = "order ".repeat(50_000);
                context.createProducer().send(context.createQueue(arguments[2]), text);
                var consumer = context.createConsumer(context.createQueue(arguments[3]));
                if (!text.equals(consumer.receiveBody(String.class, 60_000))) {
                    throw new AssertionError("the text has changed");
                }
            } else {
                Message request = context.createConsumer(context.createQueue(arguments[2])).receive(60_000);
                var producer = context.createProducer();
                producer.setJMSCorrelationID(request.getJMSMessageID()).send(request.getJMSReplyTo(), "message ID");
                producer.setJMSCorrelationID(request.getJMSCorrelationID());
                producer.send(request.getJMSReplyTo(), "correlation ID");
            }
        }
    }
}
